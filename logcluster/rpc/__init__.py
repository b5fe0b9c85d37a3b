"""The transports for generated stubs and servicers, and the interceptors around every handler.

Start at interceptors.py.
"""
