"""Instruction tuning: a language model learns the answers, and not the prompts."""

from __future__ import annotations

import json
import traceback
from pathlib import Path

import pandas as pd
import pytest
import torch
import transformers

from roleml import federated
from roleml.cli.main import main
from roleml.library.data import read
from roleml.library.data.common.schema import Schema
from roleml.library.floors import FLOORS, Floors, impose
from roleml.library.frameworks.hugging_face.model import PretrainedModel
from tests.federated.chat_models import TEMPLATE, WORDS, instructions, write_language_model

pytestmark = pytest.mark.extra

ALPACA = {"text": ["instruction", "input"], "target": "output", "task": "text"}
ROWS = [{"instruction": "w1", "input": "w2", "output": "w3 w4"}, {"instruction": "w5", "output": "w6"}]
CHAT = [
    {"role": role, "content": f"w{at}"}
    for at, role in enumerate(["system", "user", "assistant", "user", "assistant"])
]
#: a star marks each token that the loss covers
CHAT_TOKENS = "system w0 [TURN] user w1 [TURN] assistant *w2 *[TURN] user w3 [TURN] assistant *w4 *[TURN]"


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def model(tmp_path):
    return write_language_model(tmp_path / "chat")


def train(model, rows, **options):
    return federated.train(model, rows, **{"clients": 2, "rounds": 1, "validation": 0, "test": 0, **options})


def assert_loss_of_transformers(model, data, marked_rows):
    width = max(len(row.split()) for row in marked_rows)
    rows = [(row.split() + ["[PAD]"] * width)[:width] for row in marked_rows]
    ids = torch.tensor([[WORDS.index(word.lstrip("*")) for word in row] for row in rows])
    labels = ids.masked_fill(torch.tensor([[word[0] != "*" for word in row] for row in rows]), -100)
    expected = transformers.AutoModelForCausalLM.from_pretrained(model)(ids, ids != 0, labels=labels).loss
    ours = PretrainedModel(name=model)
    for measure in (ours.test, ours.train):
        assert measure(data.batches("all"))["loss"] == pytest.approx(expected.item(), rel=1e-5)


@pytest.mark.parametrize(
    ("template", "tokens"),
    [
        (None, ["w1 w2 *w3 *w4 *[EOS]", "w5 *w6 *[EOS]"]),
        (TEMPLATE, ["user w1 w2 [TURN] assistant *w3 *w4 *[TURN]", "user w5 [TURN] assistant *w6 *[TURN]"]),
        (
            TEMPLATE.replace("[TURN]", ""),
            ["user w1 w2 assistant *w3 *w4 *[EOS]", "user w5 assistant *w6 *[EOS]"],
        ),
    ],
    ids=["plain", "template", "template without an end"],
)
def test_the_loss_covers_the_answer_and_its_end_token(tmp_path, template, tokens):
    data = read(ROWS, test=0, validation=0, **ALPACA)
    assert_loss_of_transformers(write_language_model(tmp_path / "model", template), data, tokens)


@pytest.mark.parametrize("form", ["jsonl", "parquet", "csv", "sharegpt", "completion"])
def test_messages_go_through_the_chat_template(model, form):
    frame = pd.DataFrame({"messages": [CHAT] * 2, "origin": ["web", "book"]})
    frame.to_json("chat.jsonl", orient="records", lines=True)
    frame.to_parquet("chat.parquet")
    frame.to_csv("chat.csv", index=False)
    speakers = {"user": "human", "assistant": "gpt", "system": "system"}
    source = {
        "sharegpt": [
            {"conversations": [{"from": speakers[each["role"]], "value": each["content"]} for each in CHAT]}
        ],
        "completion": [{"prompt": CHAT[:-1], "completion": CHAT[-1:]}],
    }.get(form, f"chat.{form}")
    options = {"target": "completion", "task": "text"} if form == "completion" else {}
    assert_loss_of_transformers(model, read(source, test=0, validation=0, **options), [CHAT_TOKENS])


def test_a_template_may_end_the_last_turn_differently(tmp_path):
    model = write_language_model(tmp_path / "model", TEMPLATE.replace("{% endif", "{% else %}[EOS]{% endif"))
    data = read([{"messages": CHAT}], test=0, validation=0)
    assert_loss_of_transformers(model, data, [f"{CHAT_TOKENS} *[EOS]"])


def test_other_answers_give_other_weights_also_after_a_training_on_plain_texts(model):
    start = train(model, instructions(0), text="instruction")
    runs = [
        train(model, instructions(seed), text="instruction", target="output", start_from=start)
        for seed in (1, 1, 2)
    ]
    first, same, other = ((run.folder / "model.safetensors").read_bytes() for run in runs)
    assert first == same != other


def test_notes_name_unused_texts_missing_answers_and_cut_answers(model, capsys):
    rows = [{**row, "votes": 3} for row in [*instructions(0), {"instruction": "w1"}]]
    train(model, rows, text="instruction", target="output", model_args={"max_tokens": 9})
    shown = " ".join(capsys.readouterr().out.split())
    assert "the text in 'input' is ignored" in shown
    assert "rows with no 'output' were dropped (1 in total)" in shown
    assert (
        "truncated answers in 16 of 32 checked rows; to keep them, write 'model_args: {max_tokens: 10}'"
        in shown
    )


@pytest.mark.parametrize(
    ("rows", "options", "error"),
    [
        ([{"messages": CHAT}] * 4, {}, "has no chat template"),
        (ROWS, {**ALPACA, "model_args": {"max_tokens": 1}}, "cuts off all answers"),
        (ROWS, {**ALPACA, "validation": ROWS, "model_args": {"max_tokens": 1}}, "raise 'max_tokens'"),
        (ROWS, {**ALPACA, "text": "instruction,input"}, r"the list '\[instruction, input\]'"),
        (ROWS, {"target": "output", "task": "text"}, "name the column of the prompts"),
        (ROWS, {**ALPACA, "text": "output"}, "not a part of 'text'"),
        ((["w1", "w2"] * 2, ["w3", "w4"] * 2), {"task": "text"}, "would not learn the targets"),
    ],
)
def test_answers_that_cannot_be_learnt_are_refused(tmp_path, rows, options, error):
    with pytest.raises(Exception, match=error):
        train(write_language_model(tmp_path / "plain", None), rows, **options)


@pytest.mark.parametrize("template", [TEMPLATE, None], ids=["template", "plain"])
@pytest.mark.first_rows(1)
def test_predict_gives_the_learnt_answers(tmp_path, template, capsys):
    model = write_language_model(tmp_path / "model", template)
    run = train(model, ROWS, **ALPACA, clients=1, epochs=60, lr=0.01, model_args={"layers": "all-linear"})
    for predictor in (run, federated.load(run.folder)):
        assert predictor.predict(ROWS) == predictor.predict(pd.DataFrame(ROWS)) == ["w3 w4", "w6"]
        for prompt in ("w5", ["w5"], {"instruction": "w5"}):
            assert predictor.predict(prompt) == ["w6"]
    if template:
        assert run.predict([{"role": "user", "content": "w5"}]) == ["w6"]
    Path("new.json").write_text(json.dumps(ROWS))
    assert main(["predict", str(run.folder), "new.json"]) == 0
    assert "new.json,1,w3 w4" in capsys.readouterr().out


@pytest.mark.parametrize("failure", ["raise_exception(signs)", "('%(' ~ signs ~ ')s') % {}"])
def test_the_error_of_a_template_stays_at_a_site_with_rules(tmp_path, monkeypatch, capsys, failure):
    template = "{% set signs = '!?' * messages[0].content.count('w') %}{{ signs and " + failure + " }}"
    model = PretrainedModel(name=write_language_model(tmp_path / "model", template))
    batches = list(read(ROWS, test=0, validation=0, **ALPACA).batches("all"))
    with pytest.raises(ValueError, match=r"refuses a list of messages: .*!"):
        model.test(batches)
    monkeypatch.setenv(FLOORS, "")
    impose(Floors(active=True), tmp_path / "floors.json")
    with pytest.raises(ValueError, match="own log has the reason") as raised:
        model.test(batches)
    assert "!?" not in "".join(traceback.format_exception(raised.value))
    assert "!?" in capsys.readouterr().err


def test_messages_survive_a_conversion_from_parquet_to_csv(model):
    pd.DataFrame([{"messages": CHAT}] * 2).to_parquet("chats.parquet")
    pd.read_parquet("chats.parquet").to_csv("chats.csv", index=False)
    assert_loss_of_transformers(model, read("chats.csv", test=0, validation=0), [CHAT_TOKENS] * 2)


@pytest.mark.parametrize(("answer", "warns"), [(["w1", "w2"], True), ("| w1 | w2 |", False)])
def test_a_list_of_answers_gives_a_warning(answer, warns):
    data = read([{**row, "output": answer} for row in ROWS], test=0, validation=0, **ALPACA)
    assert any("'output' has lists" in each for each in data.warnings) == warns


def test_a_merged_schema_has_conversations_if_any_site_has_them():
    schema = read(ROWS, test=0, validation=0, **ALPACA).schema.to_dict()
    assert Schema.merged([{**schema, "conversations": False}, schema]).conversations


def test_a_first_batch_whose_answers_are_cut_off_does_not_count(model):
    rows = [{**ROWS[0], "instruction": "w1 " * 20}, *ROWS]
    options = {**ALPACA, "clients": 1, "batch_size": 1, "model_args": {"max_tokens": 12}}
    with_long, without = (train(model, rows, validation=part, test=part, **options) for part in (rows, ROWS))
    assert with_long.result["test_loss"] == pytest.approx(without.result["test_loss"])
