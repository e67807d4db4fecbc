"""The backup in a run: its processes, its location, their faults, and the checks of its promises.

location    a folder whose writes fail, and whose past can be recreated
services    the real backup service and copiers, as simulated processes
faults      crashes, stops, pauses, isolation and second instances of those processes
promises    checks each cut, deletion and truncation as it happens
restore     the steps of `ewallet restore`, which complete a split too
disaster    the last phase of some runs: a wallet starts from the location as it once was
"""
