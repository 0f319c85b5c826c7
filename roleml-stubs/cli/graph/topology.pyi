from roleml.checks.topology import *
