"""A counter that stays exact through failures, without any retry logic in the program. See docs/developing/recipes.md.

python -m examples.sessions 1000        # makes 1000 increments; kill nodes meanwhile
"""

from __future__ import annotations

import uuid

from examples.common import arguments, client_of
from examples.vault import SessionVault  # noqa: F401  # which programs look for here


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("count", type=int)
    options = parser.parse_args()
    client, key = client_of(options.nodes), f"count/{uuid.uuid4().hex[:8]}"
    for _ in range(options.count):
        client.increment(key)
    print(f"{options.count} increments, counted to {client.get(key) or 0}")


if __name__ == "__main__":
    main()
