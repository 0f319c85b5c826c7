from roleml.checks.contradictions import *
