"""Facts about the library's algorithms by name, for code that may import no algorithm.

A site checks a run before it imports anything, and runs before 1.2.0 have recorded only the name. All other
code asks the algorithm itself.
"""

from __future__ import annotations

#: the algorithms that declare `partial`
WITH_PERSONAL_LAYERS = ("fedbn",)
#: the algorithms that declare `partial` or `has_personal_model`
WITH_PERSONAL_MODELS = (*WITH_PERSONAL_LAYERS, "ditto")
