"""Writes the generated files of `deploy/k8s`, or with `--check` lists those that are outdated."""

from __future__ import annotations

import argparse
import shutil

from scripts.manifests import K8S, manifest_files, outdated


def main() -> int:
    """Run the command, and return its exit code."""
    parser = argparse.ArgumentParser(prog="scripts/generate-manifests", description=__doc__)
    parser.add_argument("--check", action="store_true", help="change nothing, and fail if a file is outdated")
    is_check = parser.parse_args().check
    if shutil.which("helm") is None:
        parser.error("helm is not installed")
    files = manifest_files()
    paths = outdated(files)
    for name in paths:
        print(f"deploy/k8s/{name}")
        if is_check:
            continue
        if name in files:
            (K8S / name).parent.mkdir(parents=True, exist_ok=True)
            (K8S / name).write_text(files[name], encoding="utf-8")
        else:
            (K8S / name).unlink()
    return int(is_check and bool(paths))


raise SystemExit(main())
