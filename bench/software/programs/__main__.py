"""Calls one function of a program, and writes its result to FUNCTION.json.

python -m bench.software.programs PROGRAM FUNCTION [NUMBER]
"""

from __future__ import annotations

import asyncio
import importlib
import json
import os
import sys
import traceback
from pathlib import Path

_, program, function, *numbers = sys.argv
try:
    result = getattr(importlib.import_module(f"{__package__}.{program}"), function)(*map(int, numbers))
    if asyncio.iscoroutine(result):
        result = asyncio.new_event_loop().run_until_complete(result)
    Path(f"{function}.json").write_text(json.dumps(result), encoding="utf-8")
except Exception:  # noqa: BLE001  the software's threads must not keep a failed program alive
    traceback.print_exc()
    os._exit(1)
os._exit(0)
