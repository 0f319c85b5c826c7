"""Lists in text columns, and the recipe for a tag for each word."""

from __future__ import annotations

from itertools import product

import numpy as np
import pandas as pd
import pytest
import tokenizers
import torch
import transformers

from examples.lora import tagging
from roleml import federated
from roleml.library.data import read

pytestmark = pytest.mark.extra

TAGS = ["O", "B-PER", "B-LOC"]
WORDS = [[f"person{at}", "doesn't", "like", f"town{at}", *["now"] * (at % 3)] for at in range(30)]
NUMBERS = [[1, 0, 0, 2, *[0] * (at % 3)] for at in range(30)]
NAMES = [[TAGS[tag] for tag in row] for row in NUMBERS]
COLUMNS = {"text": "tokens", "target": "ner_tags"}


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def frame(words=WORDS, tags=NAMES):
    return pd.DataFrame({"tokens": words, "ner_tags": tags})


@pytest.mark.parametrize(
    "options", [COLUMNS, {"target": "ner_tags"}, {}, {**COLUMNS, "task": "classification"}]
)
@pytest.mark.parametrize(
    "table",
    [
        frame(),
        frame(tags=NUMBERS),
        frame(WORDS[:2] * 15, NAMES[:2] * 15),
        frame(list(map(" ".join, WORDS))),
        frame([["a|b", *WORDS[0][1:]], *WORDS[1:]]),
    ],
    ids=["names", "numbers", "repeated", "sentences", "a word with a bar"],
)
def test_a_tag_for_each_word_is_rejected(table, options):
    with pytest.raises(ValueError, match=r"'ner_tags' has a tag for each word of 'tokens'.*'Tag each word'"):
        read(table, **options)


@pytest.mark.parametrize("options", [COLUMNS, {"target": "ner_tags"}, {**COLUMNS, "clients": 2}])
@pytest.mark.parametrize("tags", [NAMES, NUMBERS])
def test_a_list_of_such_rows_is_not_read_as_a_client_for_each_sentence(tags, options):
    with pytest.raises(ValueError, match=r"'ner_tags' has a tag for each word of 'tokens'.*'Tag each word'"):
        read(frame(tags=tags).to_dict("records"), **options)


def test_a_regression_on_two_numbers_trains_although_most_inputs_have_two_words(caplog):
    doses = np.random.default_rng(0).normal(size=100)
    wards = ["ICU" if at % 20 == 0 else f"Ward {'ABC'[at % 3]}" for at in range(100)]
    table = pd.DataFrame(
        {"ward": wards, "dose": doses, "pressure": [[120 + 9 * x, 80 + 5 * x] for x in doses]}
    )
    run = federated.train("mlp", table, target="pressure", task="regression", clients=2, rounds=5, quiet=True)
    assert run.result["test_r2"] > 0.5
    assert "each word" not in caplog.text


@pytest.mark.parametrize(
    ("data", "options"),
    [
        (frame(WORDS[::3], NUMBERS[::3]), COLUMNS),
        (frame(["ICU", *["Ward A", "Ward B"] * 10], [[120, 80 + at] for at in range(21)]), {}),
        (frame(["Ward A 1", *["Ward A", "Ward B"] * 10], [["a", "b", "c"], *[["a", "b"]] * 20]), {}),
        ([{"name": ["Ada", "Linus"] * 5, "land": ["uk", "fi"] * 5}] * 12, {"text": "name", "target": "land"}),
    ],
    ids=["one length", "whole numbers", "one longer row", "clients with names"],
)
def test_tags_that_may_match_by_chance_give_a_warning(data, options):
    assert any("may have a tag for each word" in each for each in read(data, **options).warnings)


@pytest.mark.parametrize(("clients", "rows", "text"), [(3, 20, "word"), (12, 60, "word"), (12, 20, "a text")])
def test_clients_may_have_dicts_of_texts(clients, rows, text):
    columns = {"tokens": [f"{text}{row}" for row in range(rows)], "ner_tags": ["yes", "no"] * (rows // 2)}
    assert len(read([columns] * clients, **COLUMNS).clients) == clients


@pytest.mark.parametrize("tags", [NAMES, NUMBERS])
def test_it_is_rejected_in_each_format(tags):
    table = frame(tags=tags)
    table.to_json("rows.jsonl", orient="records", lines=True)
    table.to_parquet("rows.parquet")
    table.to_csv("lists.csv", index=False)
    pd.read_parquet("rows.parquet").to_csv("arrays.csv", index=False)
    for file in ("rows.jsonl", "rows.parquet", "lists.csv", "arrays.csv"):
        with pytest.raises(ValueError, match="a tag for each word"):
            read(file, **COLUMNS)


@pytest.mark.parametrize(
    ("table", "options", "warns"),
    [
        (frame(), {"task": "multilabel"}, True),
        (frame(tags=["good", "bad"] * 15), {}, True),
        (frame(tags=[["good", "long"], ["bad"]] * 15), {}, True),
        (frame(list(map(str, WORDS)), ["good", "bad"] * 15), {}, True),
        (frame([*map(" ".join, WORDS[1:]), WORDS[0]], ["good", "bad"] * 15), {}, True),
        (frame([f"[{at}] a | b |" for at in range(30)], ["good", "bad"] * 15), {}, False),
        (frame([f"two words{at}" for at in range(30)], [["a", "b"], ["b", "c"]] * 15), {}, False),
    ],
)
def test_any_other_list_of_words_gives_a_warning(table, options, warns):
    data = read(table, **COLUMNS, **options)
    assert any("'tokens' has lists" in each for each in data.warnings) == warns


@pytest.mark.slow
def test_the_recipe_of_the_examples_learns_a_tag_for_each_word(tmp_path):
    people = ["Ada", "Grace", "Linus", "Guido"]
    towns = ["Oslo", "Lima", "Cairo", "Ouagadougou"]
    rows = [
        {"tokens": [person, *verb, town], "ner_tags": ["B-PER", *["O"] * len(verb), "B-LOC"]}
        for person, verb, town in product(people, [["visits"], ["lives", "in"]], towns)
    ]
    known = [*people, *"[PAD] [UNK] visits lives in Oslo Li ##ma Cairo Ouaga ##dougou".split()]
    pieces = tokenizers.models.WordPiece({word: at for at, word in enumerate(known)}, unk_token="[UNK]")
    folder = tmp_path / "encoder"
    transformers.PreTrainedTokenizerFast(
        tokenizer_object=tokenizers.Tokenizer(pieces), pad_token="[PAD]", model_max_length=16
    ).save_pretrained(folder)
    sizes = {"hidden_size": 48, "intermediate_size": 16, "num_hidden_layers": 1}
    torch.manual_seed(0)
    transformers.BertModel(transformers.BertConfig(vocab_size=len(known), **sizes)).save_pretrained(folder)
    run, tokenizer = tagging.train_tagger(folder, rows, rounds=6, lr=0.01)
    assert run.result["test_accuracy"] == 1
    assert tagging.tag(["Grace", "lives", "in", "Lima"], run.model, tokenizer) == [
        "B-PER",
        "O",
        "O",
        "B-LOC",
    ]
