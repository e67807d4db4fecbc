"""Errors inside the processes: unexpected exceptions, and file operations that fail.

statements  puts probes before random statements of the server's code
files       puts a probe before every file operation, and keeps dead processes from their files
injector    decides which probes raise, and checks what becomes of each error
"""
