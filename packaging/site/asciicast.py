"""Turns the text on standard input into an asciicast (version 2) that shows the lines as fast as a person reads."""

import json
import sys

SECONDS_PER_LINE = 0.3

lines = sys.stdin.read().splitlines()
print(json.dumps({"version": 2, "width": max(map(len, lines)) + 1, "height": 26}))
for number, line in enumerate(lines):
    print(json.dumps([number * SECONDS_PER_LINE, "o", line + "\r\n"]))
