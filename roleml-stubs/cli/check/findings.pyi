from roleml.checks.findings import *
