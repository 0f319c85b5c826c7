"""Print one of three shares of the digits as JSON, for `trainer.js`: `python export_share.py 1`."""

from __future__ import annotations

import argparse
import json

from roleml.library.data import DigitsDataset

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("share", type=int, choices=range(3))
    share = DigitsDataset(client=parser.parse_args().share, clients=3, alpha=1.0)
    print(json.dumps([{"x": x.tolist(), "y": int(y)} for x, y in zip(share.x, share.y, strict=True)]))
