"""Utilities that do not depend on roles or messages.

- `limits.py` defines the limits of input. A test compares it with docs/reference/limits.md.
- `paths.py` tells a missing file from one that cannot be reached.
- `replacing.py` writes a file safely: it writes a draft, and renames it.
- `spool.py` keeps large messages and models on disk.
- `signatures.py` reads signatures and annotations, also those that Python cannot evaluate.
- `forks.py` resets the state that a forked child must not inherit.
- `fork_server/` starts Python programs as forks of a process that has done their imports.
- `start_method.py` makes "fork" the default of `multiprocessing`.
- `pretrained_loading.py` lets threads build the models of transformers one at a time.
- `error_output.py` finds the traceback in the output of a failed process.
- `stop_limit.py` ends a command whose stop takes too long, and `orphan_guard.py` the children of a dead one.

These modules hide the differences between operating systems:

- `files_in_use.py` renames or deletes a file, and waits while another program has it open.
- `file_locks.py` locks files, and `private_files.py` sets their modes and access lists.
- `paths.py` makes paths relative, also across drives. `file_names.py` checks names from another machine.
- `shell.py`, and `install_command` in `extras.py`, write the commands that messages suggest.
- `fitted` in `output.py` escapes characters that the code page lacks. Use it to print user-supplied names.
- `process_tree.py` finds descendants, and `resources.py` measures memory and CPU time.
- `windows_children.py` puts a child process into a job object, and `signals.py` delivers its SIGTERM. Both
  call `win32.py`.
- `posix.py` rejects what Windows cannot run.
"""
