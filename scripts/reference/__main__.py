"""The command line of `scripts/generate-reference`."""

from __future__ import annotations

import argparse

from scripts.reference import generate, page_names, page_path


def main() -> int:
    """Update or check the pages. Returns 1 if `--check` finds an outdated one."""
    parser = argparse.ArgumentParser(prog="scripts/generate-reference")
    parser.add_argument("--check", action="store_true", help="list the outdated pages and change nothing")
    parser.add_argument("pages", nargs="*", default=page_names(), help="default: all")
    arguments = parser.parse_args()
    is_outdated = False
    for name in arguments.pages:
        path, text = page_path(name), generate(name)
        if text == path.read_text(encoding="utf-8"):
            continue
        is_outdated = True
        print(f"{path.name}: {'outdated; run scripts/generate-reference' if arguments.check else 'updated'}")
        if not arguments.check:
            path.write_text(text, encoding="utf-8")
    return int(arguments.check and is_outdated)


if __name__ == "__main__":
    raise SystemExit(main())
