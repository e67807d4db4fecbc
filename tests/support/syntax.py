"""Parses Python source for the tests that inspect code."""

import ast
import gc


def syntax_tree(source: str) -> ast.Module:
    """Return what `ast.parse` does, without letting the garbage collector interrupt it.

    A collection may log an earlier test's exception, and formatting a traceback calls `ast.parse`
    too. On Python 3.11.7, the interrupted call then raises SystemError (CPython issue 106905).
    """
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        return ast.parse(source)
    finally:
        if was_enabled:
            gc.enable()
