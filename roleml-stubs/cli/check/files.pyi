from roleml.checks.files import *
