"""The git library that attachments, spawned agents and runs share.

`safety` has the options of every git command. `scratch_repository` reads a worktree without changing its repository,
`snapshot` commits its changes, and `projects` moves commits between hosts. `scope`, `likely_secrets` and
`secret_files` decide which files may leave a machine, and `omissions` reports the others.
"""
