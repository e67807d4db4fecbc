"""Errors inside the simulated processes: unexpected exceptions, and file operations that fail.

A *probe* is a point in the server's code at which the simulation can raise an error. For example, a
probe may raise between the debit and the credit of Ann's payment. The process must then abort,
instead of serving half a payment (`infra.fail_stop`).

    statements  puts probes before random statements of the server's code
    files       puts a probe before every file operation, and keeps dead processes from their files
    injector    decides which probes raise, and checks how the process treats each error
"""
