"""A language model learns whole conversations, in the form of `predict`, whatever its template removes."""

from __future__ import annotations

import json
import threading
from pathlib import Path

import pytest
import tokenizers
import transformers

from roleml import federated
from roleml.library.data import read
from roleml.library.floors import FLOORS, Floors, impose
from roleml.library.frameworks.hugging_face.answer_tokens import AnswerTokenizer
from roleml.library.frameworks.hugging_face.model import PretrainedModel
from roleml.library.models.conversations import Conversation
from tests.federated.chat_models import TEMPLATE, write_language_model
from tests.federated.test_answers import assert_loss_of_transformers

pytestmark = pytest.mark.extra


def template(content: str = "each.content", cue: str = "") -> str:
    return (
        "{% for each in messages %}{{ each.role }}:{{ " + content + " }}<end>{% endfor %}"
        "{% if add_generation_prompt %}assistant:" + cue + "{% endif %}"
    )


FINAL = "each.content.split('</think>')[-1]"
DROPS_EARLIER_REASONING = template(f"each.content if loop.last else {FINAL}")
ADDS_A_BLOCK = template("'<think></think>' * (each.role == 'assistant') ~ each.content", "<think>")
ADDS_A_TAG = template("'<think>' * (each.role == 'assistant') ~ each.content", "<think>")
#: the system message joins the last message, if that is the user's
MOVES_SYSTEM = (
    "{% for each in messages if each.role != 'system' %}{{ each.role }} "
    "{% if loop.last and each.role == 'user' and messages[0].role == 'system' %}{{ messages[0].content }} "
    "{% endif %}{{ each.content }} [TURN] {% endfor %}{% if add_generation_prompt %}assistant {% endif %}"
)
DROPS_SYSTEM = TEMPLATE.replace("in messages", "in messages if each.role != 'system'")
THOUGHT = "<think>why</think>A"


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def chat(*contents, system=None):
    messages = [{"role": "system", "content": system}] if system else []
    for number, content in enumerate(contents):
        fields = content if isinstance(content, dict) else {"content": content}
        messages.append({"role": "assistant" if number % 2 else "user", **fields})
    return messages


def tokenizer_of_characters(chat_template):
    alphabet = sorted(tokenizers.pre_tokenizers.ByteLevel.alphabet())
    characters = tokenizers.Tokenizer(
        tokenizers.models.BPE({each: at for at, each in enumerate(alphabet)}, [])
    )
    characters.pre_tokenizer = tokenizers.pre_tokenizers.ByteLevel(add_prefix_space=False)
    characters.decoder = tokenizers.decoders.ByteLevel()
    return transformers.PreTrainedTokenizerFast(
        tokenizer_object=characters, eos_token="<end>", chat_template=chat_template
    )


def learnt(chat_template, messages):
    """Return each answer's text before the loss and within it, and the whole result of the encoding."""
    tokenizer = tokenizer_of_characters(chat_template)
    encoded = AnswerTokenizer(tokenizer, threading.Lock()).encode(Conversation(json.dumps(messages)))
    pairs = []
    for ids, is_answer in encoded.sequences:
        marks = [False, *is_answer, False]
        edges = [at for at in range(len(ids) + 1) if marks[at] != marks[at + 1]]
        for start, end in zip(edges[::2], edges[1::2], strict=True):
            pairs.append((tokenizer.decode(ids[:start]), tokenizer.decode(ids[start:end])))
    return sorted(pairs, key=lambda pair: len(pair[0])), encoded


@pytest.mark.parametrize(
    ("chat_template", "messages", "replies"),
    [
        (template(FINAL), chat("Q", THOUGHT), [THOUGHT]),
        (template(FINAL, "<think>"), chat("Q", THOUGHT, "R", THOUGHT), ["why</think>A"] * 2),
        (template(FINAL, "<think>\n"), chat("Q", "<think> why</think>A"), ["why</think>A"]),
        (template(FINAL, "<think>"), chat("Q", "why</think>A"), ["why</think>A"]),
        (template(FINAL, "<think>"), chat("Q", "A"), ["\n</think>\n\nA"]),
        (template(FINAL, "<think>"), chat("Q <think>", "A"), ["\n</think>\n\nA"]),
        (template(cue="<think>"), chat("Q", {"content": "A", "reasoning": "why"}), ["why\n</think>\n\nA"]),
        (template(cue="[THINK]"), chat("Q", "A"), ["\n[/THINK]\n\nA"]),
        (template(cue="<think></think>"), chat("Q", "A"), ["A"]),
        (template("each.content.split('</memo>')[-1]"), chat("Q", "<memo>x</memo>A"), ["<memo>x</memo>A"]),
        (DROPS_EARLIER_REASONING, chat("Q", THOUGHT, "R", THOUGHT), [THOUGHT] * 2),
        (ADDS_A_BLOCK, chat("Q", THOUGHT), ["why</think>A"]),
        (ADDS_A_TAG, chat("Q", THOUGHT), ["why</think>A"]),
        (ADDS_A_TAG, chat("Q", "A"), ["\n</think>\n\nA"]),
        (MOVES_SYSTEM.replace(" [TURN] ", "<end>"), chat("Q", "A", "R", "B", system="S"), ["A", "B"]),
    ],
)
def test_each_whole_answer_follows_the_prompt_that_the_template_gives_it(chat_template, messages, replies):
    render = tokenizer_of_characters(chat_template).apply_chat_template
    answers = [at for at, each in enumerate(messages) if each["role"] == "assistant"]
    prompts = [render(messages[:at], tokenize=False, add_generation_prompt=True) for at in answers]
    pairs, encoded = learnt(chat_template, messages)
    assert pairs == [(prompt, f"{reply}<end>") for prompt, reply in zip(prompts, replies, strict=True)]
    assert (encoded.is_divided, encoded.lost) == (True, set())


@pytest.mark.parametrize(
    ("chat_template", "messages"),
    [
        (template(), chat("Q", THOUGHT, "R", "the tag <think> opens it", system="S")),
        (template("each.content | trim | upper"), chat("q", " a\nb ")),
        (template(cue="<think>"), chat("Q", THOUGHT)),
        (template(FINAL), chat("Q", "A", "R", "B")),
        (DROPS_EARLIER_REASONING, chat("Q", "A", "R", THOUGHT)),
        (ADDS_A_BLOCK, chat("Q", "A")),
        (MOVES_SYSTEM.replace(" [TURN] ", "<end>"), chat("Q", "A", "R", "B")),
    ],
)
def test_a_conversation_that_its_template_keeps_stays_one_sequence(chat_template, messages):
    _, encoded = learnt(chat_template, messages)
    expected = tokenizer_of_characters(chat_template).apply_chat_template(messages, return_dict=True)
    assert [each.ids for each in encoded.sequences] == [expected["input_ids"]]
    assert (encoded.is_divided, encoded.lost) == (False, set())


@pytest.mark.parametrize(
    ("chat_template", "messages", "lost"),
    [
        (template(cue="<think></think>"), chat("Q", THOUGHT), "the reasoning of answers"),
        (template(), chat("Q", {"content": "A", "reasoning_content": "why"}), "the reasoning of answers"),
        (template(), chat("Q", {"content": "A", "tool_calls": [{"function": {"name": "f"}}]}), "tool calls"),
        (DROPS_SYSTEM, chat("Q", "A", system="be brief"), "system messages"),
        (
            TEMPLATE.replace("in messages", "in messages if each.role != 'Ada'"),
            [{"role": "Ada", "content": "hello"}, *chat("Q", "A")],
            "messages of other roles",
        ),
    ],
)
def test_text_without_a_place_in_the_template_is_named(chat_template, messages, lost):
    pairs, encoded = learnt(chat_template, messages)
    assert encoded.lost == {lost}
    assert "think>" not in pairs[0][1]


@pytest.mark.parametrize(
    ("cue", "generated", "answer"),
    [
        ("<think>", "\n</think>\n\nA", "A"),
        ("<think>", "why</think>A", "why</think>A"),
        ("", "</think>A", "</think>A"),
    ],
)
def test_predict_removes_only_the_tag_that_closes_an_empty_reasoning(cue, generated, answer):
    tokenizer = tokenizer_of_characters(template(cue=cue))
    assert AnswerTokenizer(tokenizer, threading.Lock()).decode(tokenizer.encode(generated), []) == answer


def test_the_loss_covers_each_answer_after_its_own_prompt(tmp_path):
    data = read([{"messages": chat("w1", "w2", "w3", "w4", system="w0")}], test=0, validation=0)
    rows = [
        "user w0 w1 [TURN] assistant *w2 *[TURN]",
        "user w1 [TURN] assistant w2 [TURN] user w0 w3 [TURN] assistant *w4 *[TURN]",
    ]
    assert_loss_of_transformers(write_language_model(tmp_path / "model", MOVES_SYSTEM), data, rows)


def test_a_warning_of_lost_text_quotes_no_data_and_respects_min_count(tmp_path, monkeypatch, caplog, capsys):
    model = PretrainedModel(name=write_language_model(tmp_path / "model", DROPS_SYSTEM))
    rows = [{"messages": chat("w1", "w2", system="secret")}] * 3
    monkeypatch.setenv(FLOORS, "")
    impose(Floors(active=True, min_count=3), tmp_path / "floors.json")
    model.train(read(rows[:2], test=0, validation=0).batches("all"))
    assert "leaves out system messages" in capsys.readouterr().err
    assert "leaves out" not in caplog.text
    model.train(read(rows, test=0, validation=0).batches("all"))
    assert "leaves out system messages" in caplog.text
    assert "secret" not in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("is_released", [False, True])
def test_a_resumed_run_keeps_the_rule_with_which_it_began(tmp_path, is_released):
    model = write_language_model(tmp_path / "model", MOVES_SYSTEM)

    def weights(system, rounds, **options):
        rows = [{"messages": chat("w1", "w2", system=system)}] * 2
        run = federated.train(model, rows, clients=1, rounds=rounds, validation=0, test=0, **options)
        return (run.folder / "model.safetensors").read_bytes()

    options = {"checkpoint": "saved", "resume": True}
    first = weights("w0", 1, **options)
    if is_released:
        decisions = json.loads(Path("saved/decisions.json").read_text())
        Path("saved/decisions.json").write_text(json.dumps({**decisions, "model_arguments": {}}))
    resumed = weights("w0", 2, **options)
    assert resumed != first
    assert (resumed == weights("w0", 2)) == (not is_released)
