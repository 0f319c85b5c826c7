"""The summary of a run that a site's owner approves, and that her record keeps."""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass(frozen=True)
class Use:
    """The things that a run does at one site. `dataclasses.asdict` gives JSON types."""

    #: the classes of the roles at this site
    roles: list[str] = field(default_factory=list)
    #: the device's path of each data set that the run reads, by its name
    data: dict[str, str] = field(default_factory=dict)
    #: the columns that it names; None if it takes all that the site's rules allow
    columns: list[str] | None = None
    #: phrases such as `secure-sum` and `min_count 5`; empty if the run has no protection
    protection: list[str] = field(default_factory=list)
    #: the most that the noise of this device would cost; None if the device adds none
    epsilon: float | None = None
    #: true if the run has a signature that the device trusts, so that it may bring any code
    signed: bool = False

    def covers(self, other: Use) -> bool:
        """Tell whether another use does nothing beyond this one. `min_count` is the owner's own choice."""
        promised = {each for each in self.protection if not each.startswith("min_count")}
        return (
            {*other.roles} <= {*self.roles}
            and other.data.keys() <= self.data.keys()
            and (self.columns is None or (other.columns is not None and {*other.columns} <= {*self.columns}))
            and promised <= {*other.protection}
            and other.signed <= self.signed
        )

    def lines(self) -> list[tuple[str, str]]:
        """Return labelled lines for the owner of the site."""
        code = "its own, signed, with all rights of the device" if self.signed else "only installed code"
        return [
            ("roles", ", ".join(self.roles)),
            ("code", code),
            ("data", ", ".join(self.data) or "none"),
            ("columns", "all that the rules allow" if self.columns is None else ", ".join(self.columns)),
            ("protection", "; ".join(self.protection) or "none"),
            ("epsilon", "the device adds no noise" if self.epsilon is None else f"up to {self.epsilon:.3g}"),
        ]
