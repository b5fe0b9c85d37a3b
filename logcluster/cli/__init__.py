"""The command line: Typer commands built on the client and on local processes.

This package may import everything below it; only `logcluster.__main__` imports it. To keep `--help` fast, its modules
import only Typer and the standard library at the top, and the client or Rich inside functions. Start reading at
`root.py`, or at `serve/fast_start.py` for how a node starts. `command.py` has what all commands share (global options,
errors, exit codes), and `output.py` does the printing.
"""
