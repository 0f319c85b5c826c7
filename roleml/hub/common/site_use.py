"""The summary of a run that a site's owner approves, and that her record keeps."""

from __future__ import annotations

import re
from dataclasses import dataclass, field

from roleml.library.caveats import UNVERIFIED_KEYS_LIMIT

#: the remark after each fact that the site cannot verify
HUBS_WORD = "(according to the hub)"
#: the entry of `Use.protection` for the rule `sandbox`, and the limit that goes with each mention of it
SANDBOX = "sandbox"
SANDBOX_LIMIT = (
    "Signed code can still read and send the run's data, bypass DP noise and the privacy budget, and "
    "impersonate this machine"
)
#: A round with fewer rows gets a stronger warning that the model can reveal them.
SMALL_ROUND = 50
#: the displayed forms of the stored phrases in `Use.protection`, which must not change: see `Use.covers`
_PROTECTIONS = {
    r"secure-sum": "secure aggregation (secure-sum)",
    r"noise that (.+) adds for each record": r"record-level DP, with noise added by \1",
    r"noise that (.+) adds for the whole site": r"client-level DP, with noise added by \1",
    r"this device": "this site",
    r"min_count (\d+)": (
        r"this site drops the rows of any label with fewer than \1 rows, and hides equally rare "
        "categorical values"
    ),
}
#: the meanings of `Use.log_options`, given their values
_LOG_OPTIONS = {
    "resample": "averaged in steps of {}",
    "latest": "only the latest {} of each series",
    "bad_lines": "torn lines are skipped",
}
#: the meanings of the library's roles whose names say little
_ROLES = {
    "epoch": "standard trainer",
    "record-trainer": "DP-SGD trainer",
    "script": "runner for training scripts",
    "tester": "model evaluator",
    "statistics-client": "client for statistics",
    "tree-client": "client for decision trees",
}


@dataclass(frozen=True)
class Use:
    """The things that a run does at one site. `dataclasses.asdict` gives JSON types."""

    #: the classes of the roles at this site
    roles: list[str] = field(default_factory=list)
    #: the site's path of each data set that the run reads, by its name
    data: dict[str, str] = field(default_factory=dict)
    #: the columns that it names; None if it takes all that the site's rules allow
    columns: list[str] | None = None
    #: phrases such as `secure-sum` and `min_count 5`; empty if the run has no protection
    protection: list[str] = field(default_factory=list)
    #: the most that the noise of this site would cost; None if the site adds none
    epsilon: float | None = None
    #: true if the run has a signature that the site trusts, so that it may bring any code
    signed: bool = False
    #: the SHA-256 of the submission, if its code may only run after the owner has trusted this very one
    code_digest: str = ""
    model: str = ""
    #: the submitter's class or function that gets the path of the data
    reader: str = ""
    #: the number of rounds in the configuration. The hub runs the server, and so could ask for more
    rounds: int | None = None
    #: the submitter's own words
    purpose: str = ""
    #: the other sites that take part or may do so, as the hub says; None if it has not said
    other_sites: list[str] | None = None
    #: a phrase that says on how many rows a round trains; empty without such rounds
    rows_per_round: str = ""
    #: true if `rounds` is only a limit, since the run ends when its weights have converged
    ends_when_converged: bool = False
    #: true if any site that the hub invites may join the run, also after its start
    is_open: bool = False
    #: in an open run, the fewest sites in a sum of which this site is part; 1 without secure aggregation
    smallest_sum: int = 1
    #: the name under which the site stores the run's final model; empty if it gets none
    delivers: str = ""
    #: words for the model in use, if the site also tests that one
    compares_with: str = ""
    #: the ranges of the option `valid`, such as "temp [-40, 125]"
    valid_ranges: list[str] = field(default_factory=list)
    #: false under the site's rule of that name
    verify_keys: bool = True
    #: the options that choose and join the rows of a log, such as "latest: 40000"
    log_options: list[str] = field(default_factory=list)
    #: true if the run trains a model, and the site does not add strong noise itself
    can_reveal_rows: bool = False
    #: true if the configuration shows that a round may train on fewer than `SMALL_ROUND` rows
    has_small_rounds: bool = False

    @property
    def only_delivers(self) -> bool:
        """True if the run has finished, so that the site only stores its model."""
        return bool(self.delivers) and not self.roles

    @property
    def is_sandboxed(self) -> bool:
        """True if the site runs it in a sandbox. An approval then does not cover a run without one."""
        return SANDBOX in self.protection

    @property
    def rights(self) -> str:
        """The words for what the run's signed code would get."""
        return (
            "the run's data and this site's login" if self.is_sandboxed else "all of this site's permissions"
        )

    def covers(self, other: Use) -> bool:
        """Tell whether another use does nothing beyond this one. `min_count` is the owner's own choice."""
        promised = {each for each in self.protection if not each.startswith("min_count")}
        return (
            {*other.roles} <= {*self.roles}
            and other.data.keys() <= self.data.keys()
            and (self.columns is None or (other.columns is not None and {*other.columns} <= {*self.columns}))
            and {*other.valid_ranges} <= {*self.valid_ranges}
            and (not other.data or {*other.log_options} == {*self.log_options})
            and promised <= {*other.protection}
            and other.signed <= self.signed
            and other.delivers in ("", self.delivers)
            and bool(other.compares_with) <= bool(self.compares_with)
            and other.is_open <= self.is_open
            and other.smallest_sum >= self.smallest_sum
        )

    def lines(self) -> list[tuple[str, str]]:
        """Return labelled lines for the owner of the site."""
        purpose = self.purpose and f'"{self.purpose}" (the submitter\'s words)'
        delivers = self.delivers and f"the final model, which this site stores as {self.delivers!r}"
        if self.only_delivers:
            data = "none: the run has finished, and no part of it runs here"
            return [("purpose", purpose), ("model", self.model), ("delivers", delivers), ("data", data)]
        code = "only code that is installed here"
        sandbox = ""
        if self.signed and self.is_sandboxed:
            code = "the submitter's signed code, in a sandbox"
            sandbox = f"on: it hides your other files and your network. {SANDBOX_LIMIT}"
        elif self.signed:
            code = "the submitter's signed code, with all of this site's permissions"
            sandbox = "off: the code can reach your other files and your network, and bypass your rules"
        other_sites = "the hub did not name them"
        smallest_sum = ""
        if self.is_open:
            other_sites = (
                "the run is open to any invited site, even one that joins later. The hub selects each "
                "round's sites"
            )
            smallest_sum = f"each secure sum combines at least {self.smallest_sum} sites"
            if self.smallest_sum == 1:
                smallest_sum = "not secure, so the hub sees each of this site's updates and scores"
        elif self.other_sites is not None:
            other_sites = f"{', '.join(self.other_sites) or 'none'} {HUBS_WORD}"
        rounds = f"{self.rounds} {HUBS_WORD}" if self.rounds else ""
        if rounds and self.ends_when_converged:
            rounds = f"up to {rounds}"
        columns = "all that your rules allow" if self.columns is None else ", ".join(self.columns)
        ranges = ", ".join(self.valid_ranges)
        epsilon = (
            "not applicable: this site adds no DP noise"
            if self.epsilon is None
            else f"up to {self.epsilon:.3g}"
        )
        protection = "; ".join(each for each in self.protection if each != SANDBOX)  # it hides no data
        for stored, shown in _PROTECTIONS.items():
            protection = re.sub(stored, shown, protection)
        if self.epsilon is not None and any(each.startswith("min_count") for each in self.protection):
            protection += ", unless its DP noise is strong enough to protect them"
        roles = [f"RoleML's {_ROLES[each]}" if each in _ROLES else each for each in self.roles]
        return [
            ("purpose", purpose),
            ("model", self.model),
            ("delivers", delivers),
            ("also tests", self.compares_with),
            ("rounds", rounds),
            ("other sites", other_sites),
            ("each round", self.rows_per_round and f"{self.rows_per_round} {HUBS_WORD}"),
            ("runs here", ", ".join(roles)),
            ("code", code),
            ("sandbox", sandbox),
            ("code digest", self.code_digest),
            ("data", ", ".join(self.data) or "none"),
            ("reader", self.reader),
            ("columns", columns),
            ("valid range", ranges and f"{ranges}; other values count as missing"),
            ("rows", "; ".join(map(_explain_log_option, self.log_options))),
            ("protection", protection or "none"),
            ("aggregation", smallest_sum),
            (
                "keys",
                "" if self.verify_keys else f"not verified, so you trust the hub. {UNVERIFIED_KEYS_LIMIT}",
            ),
            ("epsilon", epsilon),
            ("risk", self._describe_risk()),
        ]

    def _describe_risk(self) -> str:
        if not self.can_reveal_rows:
            return ""
        if self.has_small_rounds:
            return (
                f"HIGH: a round may train on fewer than {SMALL_ROUND} rows, so the model can easily reveal "
                "whole rows of your data, even with secure aggregation"
            )
        return "the model can reveal rows of your data. The fewer rows a round trains on, the easier that is"


def _explain_log_option(stored: str) -> str:
    name, _, value = stored.partition(": ")
    return f"{_LOG_OPTIONS[name].format(value)} ({name})" if name in _LOG_OPTIONS else stored
