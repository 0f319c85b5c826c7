"""A subclass of the library's trainer may wrap its task, as any Python subclass would."""

from __future__ import annotations

from roleml import federated
from roleml.library.architectures import Architecture, ClientNames, Coordinator
from roleml.library.trainers import EpochTrainer


class WrappingTrainer(EpochTrainer):
    def train2(self, *args, **kwargs):
        return super().train2(*args, **kwargs)


class Wrapped(Architecture):
    def build(self, setup):
        return {
            "profiles": [{"name": "server"}],
            "roles": {
                ClientNames.ALL: {"trainer": setup.trainer("server", role_class=WrappingTrainer)},
                "server": {"coordinator": setup.coordinator(Coordinator)},
            },
            "relationship_rules": {"server": {"client": f"{ClientNames.ALL}/trainer"}},
        }


def test_an_override_without_a_decorator_trains_the_same_with_checkpoints(tmp_path) -> None:
    options = {"clients": 2, "rounds": 2, "architecture": f"{__name__}.Wrapped", "quiet": True}
    plain = federated.train("mlp", "digits", **options)
    saved = federated.train("mlp", "digits", checkpoint=tmp_path / "saved", **options)
    assert saved.result["test_loss"] == plain.result["test_loss"]
