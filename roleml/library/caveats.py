"""Caveats: the facts without which a run's scores would mislead.

A caveat has one of a fixed list of kinds. It has no text or count from the data, only names that the
submitter knows anyway. It is stored in the run's notes, unless the reader can derive it from the scores.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from roleml.shared.units import some_of

_MOST_NAMES = 10
#: The protection that `verify_keys: false` gives up. It goes with each mention of that rule.
UNVERIFIED_KEYS_LIMIT = (
    "Whoever controls the hub or the broker, or is allowed to run code on the hub, can then read each site's "
    "updates, and anyone who steals a site's invitation file can impersonate that site"
)


class CaveatKind(StrEnum):
    """The kinds of caveats. Runs store these values, so none of them may change."""

    RARE_ROWS_LEFT_OUT = "rare-rows-left-out"
    RARE_ROWS_MAY_BE_MISSING = "rare-rows-may-be-missing"
    WORSE_THAN_BASELINE = "worse-than-baseline"
    CLASSES_NOT_TESTED = "classes-not-tested"
    COLUMNS_LEFT_OUT = "columns-left-out"
    MAY_TEST_ON_TRAINED_ROWS = "may-test-on-trained-rows"
    FIRST_ITEMS_TESTED = "first-items-tested"
    TESTED_ITEMS_UNRECOGNISED = "tested-items-unrecognised"
    STREAMS_MAY_BE_UNSTORED = "streams-may-be-unstored"
    AUGMENTATION_MAY_BE_PUBLIC = "augmentation-may-be-public"
    SITES_NOT_TESTED = "sites-not-tested"
    SMALL_TOTALS_HIDDEN = "small-totals-hidden"
    R2_OF_ALL_PIXELS = "r2-of-all-pixels"
    NOT_CONVERGED = "not-converged"
    NOT_CONVERGED_UNSCALED = "not-converged-unscaled"
    FIT_APPROXIMATE = "fit-approximate"
    SUM_LIMIT_EXCEEDED = "sum-limit-exceeded"
    FITS_AVERAGED = "fits-averaged"
    BALANCED_BY_CLIENT = "balanced-by-client"
    FIRST_ROUND_CHOSEN = "first-round-chosen"
    PARTIAL_SUMS_HIDDEN = "partial-sums-hidden"
    RARE_VALUES_MAY_BE_REPLACED = "rare-values-may-be-replaced"
    RARE_VALUES_UNPROTECTED = "rare-values-unprotected"
    RARE_TARGETS_MAY_BE_REPLACED = "rare-targets-may-be-replaced"
    RARE_TARGETS_UNPROTECTED = "rare-targets-unprotected"
    UNKNOWN_CATEGORIES = "unknown-categories"
    VALUES_MISSING = "values-missing"
    SAMPLES_LEFT_OUT = "samples-left-out"
    BEGAN_WITHOUT_SITES = "began-without-sites"
    ENDED_WITHOUT_SITES = "ended-without-sites"
    CLIENTS_WITHOUT_SAMPLES = "clients-without-samples"
    LAYERS_OF_TWO_ROUNDS = "layers-of-two-rounds"
    PERSONAL_MODELS_OF_OTHER_ROUND = "personal-models-of-other-round"
    BEST_LAYERS_MISSING = "best-layers-missing"
    KEYS_NOT_VERIFIED = "keys-not-verified"
    COMPARED_ON_TRAINED_ROWS = "compared-on-trained-rows"
    WORSE_THAN_SEASONAL = "worse-than-seasonal"
    WORSE_THAN_SEASONAL_DIVIDED = "worse-than-seasonal-divided"
    SEASONAL_NOT_MEASURED = "seasonal-not-measured"
    MANY_FALSE_ALARMS = "many-false-alarms"
    FLAGS_NOT_MEASURED = "flags-not-measured"
    FLAGS_NEED_SECURE_SUM = "flags-need-secure-sum"
    FLAGS_MAY_BE_MISSING = "flags-may-be-missing"
    FLAGS_MAY_BE_TOO_FEW = "flags-may-be-too-few"


class SiteAbsence(StrEnum):
    """The reasons why a run at a hub is without a site. Runs store these values in `Caveat.names`."""

    OFFLINE = "offline"
    PAUSED = "paused"
    LOCKED_OUT = "login refused by the broker"
    NOT_JOINED = "invited, but never joined"
    REFUSED = "refused the run"
    NOT_APPROVED = "no approval by the owner"
    KEY_NOT_ACCEPTED = "key not accepted by all other sites"
    OTHER_KEY_RULE = "'verify_keys' differs from the other sites"
    FAILED = "failed"
    REMOVED = "removed from the hub"
    #: only in open runs
    UNDECIDED = "no answer yet"
    BUSY = "busy with other runs"
    TOO_OLD = "RoleML older than 1.1.0"
    TIME_IS_UP = "ended by the site's 'max_seconds'"


#: the words after a number of sites, for the stored reasons that do not fit there
_ABSENT_SITES = {
    SiteAbsence.LOCKED_OUT.value: "unable to log in to the broker",
    SiteAbsence.NOT_APPROVED.value: "without the owner's approval",
    SiteAbsence.KEY_NOT_ACCEPTED.value: "with a signing key that other sites have not accepted",
    SiteAbsence.OTHER_KEY_RULE.value: "with a different 'verify_keys' setting from the other sites",
    SiteAbsence.UNDECIDED.value: "yet to answer",
    SiteAbsence.TOO_OLD.value: "with RoleML older than 1.1.0",
    SiteAbsence.TIME_IS_UP.value: "past the owner's time limit for a run ('max_seconds')",
}


def describe_absences(counts: Mapping[str, int]) -> str:
    """Return a text such as "3 offline; 1 yet to answer", given the number of sites for each reason."""
    return "; ".join(f"{count:,} {_ABSENT_SITES.get(reason, reason)}" for reason, count in counts.items())


#: the kinds that say why a hub has hidden scores, and the scores that are NaN then
HIDING_KINDS = (CaveatKind.SMALL_TOTALS_HIDDEN, CaveatKind.PARTIAL_SUMS_HIDDEN)
HIDDEN_NUMBERS = ("f1", "precision", "recall", "auc")

_TEXTS = {
    CaveatKind.KEYS_NOT_VERIFIED: (
        "the sites have 'verify_keys: false', so secure aggregation relies on the hub to follow the "
        f"protocol. {UNVERIFIED_KEYS_LIMIT}"
    ),
    CaveatKind.R2_OF_ALL_PIXELS: (
        "the clients' r2, and the baseline derived from it, compare the model with one mean of all pixels, "
        "not with the mean image. A fixed background can make it far higher than scikit-learn's r2"
    ),
    CaveatKind.NOT_CONVERGED: (
        "the weights have not converged, so they may differ from a central fit on all rows; allow more "
        "'rounds'. Without that option, a run continues until they converge, for up to 500 rounds, unless "
        "early stopping ('patience') or its time limit ('max_seconds') ends it"
    ),
    CaveatKind.NOT_CONVERGED_UNSCALED: (
        "the weights may not have converged to a central fit on all rows, and the scales of the sites' "
        "inputs are unknown. Standardise the inputs, with 'normalize: true' or with the same constants at "
        "each site. If they already are standardised, allow more 'rounds'"
    ),
    CaveatKind.FIT_APPROXIMATE: (
        "the fit is approximate, so its weights may differ from a central fit on all rows. An exact fit "
        "needs every client's exact update in each round: no DP noise, deadline, client sampling or "
        "compression"
    ),
    CaveatKind.SUM_LIMIT_EXCEEDED: (
        "secure aggregation excluded the clients whose updates were too large to encode, so the weights may "
        "be far from a central fit on all rows. Standardise the data, or give 'secure-sum' 64 'bits' and a "
        "larger 'limit'"
    ),
    CaveatKind.FITS_AVERAGED: (
        "the model is an average of the clients' separate fits, not a central fit on all rows. It loses the "
        "effect of any input that differs mainly between clients, such as a treatment that only some use"
    ),
    CaveatKind.BALANCED_BY_CLIENT: (
        "class_weight='balanced' weighted the classes within each client, so the model differs from a "
        "balanced central fit on all rows; to get that fit, pass the class weights as a dict"
    ),
    CaveatKind.FIRST_ROUND_CHOSEN: (
        "the result is the first model that was validated: no later round beat its score, although the "
        'loss fell. To choose the model by its loss, write metric="loss"'
    ),
    CaveatKind.PARTIAL_SUMS_HIDDEN: (
        "the confusion matrix, f1, precision, recall and auc are hidden for each evaluation that a site "
        "missed, since comparing it with a complete one would reveal that site's counts. If 'metric' is a "
        "hidden score, the best round is selected by loss"
    ),
    CaveatKind.RARE_VALUES_MAY_BE_REPLACED: (
        "the privacy rule 'min_count' of {sites} replaces very rare input values (a yes/no value, category "
        "or missing value that only a few of a site's rows have) with typical ones, so the model may not "
        "learn from them"
    ),
    CaveatKind.RARE_VALUES_UNPROTECTED: (
        "RoleML at {sites} is too old to replace rare yes/no values, categories and missing values, as the "
        "privacy rule 'min_count' requires, so the weights may reveal the rows that have them; install "
        "RoleML 1.1.0 or later there"
    ),
    CaveatKind.RARE_TARGETS_MAY_BE_REPLACED: (
        "the privacy rule 'min_count' of {sites} replaces an outcome or label that only a few of a site's "
        "rows have with a common one, so the result may not reflect rare outcomes"
    ),
    CaveatKind.RARE_TARGETS_UNPROTECTED: (
        "RoleML at {sites} is too old to replace a rare outcome or label, as the privacy rule 'min_count' "
        "requires, so the result may reveal the rows that have it; install RoleML 1.1.0 or later there"
    ),
    CaveatKind.UNKNOWN_CATEGORIES: (
        "at least a quarter of the rows{of_sites} have unknown categories in {names}, which count as "
        "missing; spell the categories as in the training data"
    ),
    CaveatKind.VALUES_MISSING: (
        "at least a quarter of the rows{of_sites} have no usable value in {names}: it is missing, or a rare "
        "or unknown category"
    ),
    CaveatKind.SAMPLES_LEFT_OUT: (
        "the scores exclude at least a quarter of the samples{of_sites}, such as rows without a label, or "
        "damaged images"
    ),
    CaveatKind.SMALL_TOTALS_HIDDEN: (
        "the privacy rule 'min_count' hides the confusion matrix, f1, precision, recall and auc of a split "
        "or site that has too few rows of a class. If 'metric' is a hidden score, the best round is selected "
        "by loss"
    ),
    CaveatKind.RARE_ROWS_LEFT_OUT: (
        "the privacy rule 'min_count' of {sites} dropped the classes that have very few rows at a site, so "
        "the model may have been trained without the rows of a rare class, and may be biased. The scores do "
        "not cover the dropped rows"
    ),
    CaveatKind.RARE_ROWS_MAY_BE_MISSING: (
        "the model may have been trained without the rows of a rare class, and may be biased: the privacy "
        "rule 'min_count' of {sites} leaves out any class that has very few rows at a site, and sites do not "
        "reveal whether they dropped any. Likewise, the scores may lack rows of rare classes"
    ),
    CaveatKind.WORSE_THAN_BASELINE: (
        "the model scores clearly worse than a trivial baseline, such as a constant prediction. Unless it "
        "favours a rare class on purpose, check the scales of its inputs and target, its loss, its learning "
        "rate, and any DP noise"
    ),
    CaveatKind.WORSE_THAN_SEASONAL: (
        "the forecast is clearly worse than the seasonal baseline, which repeats the last season. Train for "
        "more 'rounds' or 'epochs', or try another 'lr' or a linear model"
    ),
    CaveatKind.WORSE_THAN_SEASONAL_DIVIDED: (
        "the forecast is clearly worse than the seasonal baseline, which repeats the last season. RoleML has "
        "divided the data, so each client trains on only a part: try 'clients: 1', or more 'rounds' or "
        "'epochs'"
    ),
    CaveatKind.SEASONAL_NOT_MEASURED: (
        "the result has no seasonal baseline, since a site did not measure it"
    ),
    CaveatKind.MANY_FALSE_ALARMS: (
        "the threshold flags far more test samples than it aims at. Unless they are unmarked anomalies, "
        "expect as many false alarms. Train on rows that cover all normal operation, 'ignore' columns that "
        "drift, or set a higher 'threshold' for predictions"
    ),
    CaveatKind.FLAGS_NOT_MEASURED: (
        "the share of false alarms is unknown, since a site did not count its flags"
    ),
    CaveatKind.FLAGS_NEED_SECURE_SUM: (
        "the share of false alarms is unknown, since a count of flags would reveal a site's threshold; to "
        "measure it, add secure-sum to 'updates'"
    ),
    CaveatKind.FLAGS_MAY_BE_MISSING: (
        "a flagged share may lack some sites: under the privacy rule 'min_count' of {sites}, a site adds "
        "nothing to it if only a few of its samples are flagged, or only a few are not"
    ),
    CaveatKind.FLAGS_MAY_BE_TOO_FEW: (
        "the flagged shares may be too low: under the privacy rule 'min_count' of {sites}, a site with only "
        "a few marked rows counts its flags as without 'threshold_without_anomalies'"
    ),
    CaveatKind.CLASSES_NOT_TESTED: (
        "the scores include no samples of {names}, so they do not show whether the model recognises any"
    ),
    CaveatKind.COLUMNS_LEFT_OUT: "the model does not use the columns that are missing at {sites}: {names}",
    CaveatKind.MAY_TEST_ON_TRAINED_ROWS: (
        "the data or their splits changed since the 'start_from' run, so its model may have been trained on "
        "the test set; for an unbiased score, set 'test' to data that no run has trained on"
    ),
    CaveatKind.COMPARED_ON_TRAINED_ROWS: (
        "the model that the sites now use may have been trained on rows of this test set, which favours it "
        "over the new model; for a fair comparison, split each run's data by time, with the option "
        "'time_column' or 'window'"
    ),
    CaveatKind.FIRST_ITEMS_TESTED: (
        "the scores are based on the first items of a stream, which may differ from its later ones; pass "
        "separate data as 'validation' and 'test'"
    ),
    CaveatKind.TESTED_ITEMS_UNRECOGNISED: (
        "a stream changes both its items and their order in each pass, so the model may have trained on the "
        "samples that it was evaluated on; pass separate data as 'validation' and 'test'"
    ),
    CaveatKind.STREAMS_MAY_BE_UNSTORED: (
        "if your 'reader' returns a stream, the older RoleML at {sites} evaluated on its first items, and "
        "did not shuffle it; install RoleML 1.0.0 or later there"
    ),
    CaveatKind.AUGMENTATION_MAY_BE_PUBLIC: (
        "if the dataset from your 'reader' draws random numbers, the older RoleML at {sites} may have used a "
        "public seed for them, which weakens record-level DP; install RoleML 1.0.0 or later there"
    ),
    CaveatKind.SITES_NOT_TESTED: "the clients' scores do not include the samples of {sites}",
    # Hubs also send this one as a warning, which is recognised by its text. So the text must not change.
    CaveatKind.BEGAN_WITHOUT_SITES: (
        "the run began without {sites} ({reason}), so its result lacks those data"
    ),
    CaveatKind.ENDED_WITHOUT_SITES: (
        "the run ended without {sites} ({reason}), so its result may not include their data"
    ),
    CaveatKind.CLIENTS_WITHOUT_SAMPLES: (
        "the data have no usable samples for {names}, so the run had to do without each of these clients; "
        "check their data"
    ),
    CaveatKind.LAYERS_OF_TWO_ROUNDS: (
        "the personal models combine the shared weights of the best round with the personal layers of the "
        "last one, and may be far worse than either round; repeat the run"
    ),
    CaveatKind.BEST_LAYERS_MISSING: (
        "the result is the last round, although round {reason} was better, since {sites} could not evaluate "
        "with the personal layers of that round. A client keeps them only if it is online in that round"
    ),
    CaveatKind.PERSONAL_MODELS_OF_OTHER_ROUND: (
        "the clients' personal models are from round {reason}, so these scores do not describe them; "
        "evaluating them needs a test set at the clients, and a run without DP"
    ),
}
#: the text of `MAY_TEST_ON_TRAINED_ROWS` if it names sites
_CHANGED_DATA = (
    "the data of {sites} changed during the run, so the model may have been trained on rows that later "
    "validated or tested it; for an unbiased score, set 'test' to data that no run has trained on"
)
#: the addition to `CLASSES_NOT_TESTED` in a run with the option `latest`
_MAY_BE_FORGOTTEN = (
    ". With 'latest', a model forgets a class that has not occurred for a while, and its test cannot notice; "
    "raise 'latest', or keep such a model from the sites with 'deliver_if: all-classes'"
)


@dataclass(frozen=True)
class Caveat:
    """A limit of a run's scores. `str` gives its sentence."""

    kind: CaveatKind
    names: tuple[str, ...] = ()
    """The columns, classes, empty clients or round that it concerns, or why its sites were absent."""
    sites: tuple[str, ...] = ()
    """The sites or clients that it concerns. Empty if they are unknown, or must stay hidden."""
    may_be_forgotten: bool = field(default=False, compare=False, repr=False)
    """True if the untested classes in `names` may be older than all rows that the option `latest` leaves."""

    def __str__(self) -> str:
        names = ", ".join(map(repr, self.names[:_MOST_NAMES]))
        if len(self.names) > _MOST_NAMES:
            names += f" and {len(self.names) - _MOST_NAMES} more"
        sites = some_of(self.sites)
        of_sites = f" of {sites}" if sites else ""
        text = _TEXTS[self.kind]
        if self.kind is CaveatKind.MAY_TEST_ON_TRAINED_ROWS and sites:
            text = _CHANGED_DATA
        if self.may_be_forgotten:
            text += _MAY_BE_FORGOTTEN
        return text.format(
            names=names, sites=sites or "some sites", of_sites=of_sites, reason=", ".join(self.names)
        )

    def to_plain(self) -> dict[str, object]:
        """Return the caveat with only the types of JSON. `read_caveats` reads a list of such values."""
        return {"kind": self.kind.value, "names": list(self.names), "sites": list(self.sites)}


def read_caveats(stored: object) -> list[Caveat]:
    """Read a list of results of `Caveat.to_plain`.

    Anything else is skipped: a later release may have more kinds.
    """
    if not isinstance(stored, list):
        return []
    return [
        Caveat(CaveatKind(item["kind"]), _strings(item.get("names")), _strings(item.get("sites")))
        for item in stored
        if isinstance(item, Mapping) and item.get("kind") in list(CaveatKind)
    ]


def merge_caveats(caveats: Iterable[Caveat]) -> list[Caveat]:
    """Join the caveats that differ only in their sites, and keep the order.

    A 1.0.0 hub says that all sites with `min_count` replace rare values. The unprotected ones are removed.
    """
    sites: dict[tuple[CaveatKind, tuple[str, ...]], list[str]] = {}
    for caveat in caveats:
        sites.setdefault((caveat.kind, caveat.names), []).extend(caveat.sites)
    replacing = (CaveatKind.RARE_VALUES_MAY_BE_REPLACED, ())
    unprotected = sites.get((CaveatKind.RARE_VALUES_UNPROTECTED, ()), [])
    if unprotected and sites.get(replacing):
        sites[replacing] = [name for name in sites[replacing] if name not in unprotected]
        if not sites[replacing]:
            del sites[replacing]
    return [Caveat(kind, names, tuple(dict.fromkeys(found))) for (kind, names), found in sites.items()]


def _strings(stored: object) -> tuple[str, ...]:
    """Return the items of a stored list as strings, or none for any other value."""
    return tuple(map(str, stored)) if isinstance(stored, list) else ()
