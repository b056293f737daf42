"""The parts of `replog.objects.machine.ObjectMachine` that run the methods of its objects.

`methods` decodes calls. `commands`, `queries` and `timers` each run one kind of method.
`foreign_commands` handles the commands that this version of the application cannot run as they are.
"""
