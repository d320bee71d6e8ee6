"""Operations on stored data: backup, restore, repair and inspection.

backup, verify      write a backup, and check one
archive             keep backups and the log continuously, in a directory or an object store
restore             create a new cluster from a backup
restored_tokens     the roles and tokens that a restored or recovered cluster keeps
rebuild             replace one node's damaged data with a copy from the cluster
rebuild_plan        the file that lets an interrupted rebuild resume
auto_rebuild        the stricter conditions for a rebuild without an operator
recover             create a new cluster from one survivor after the majority is lost
survivors           check that a recovery is needed, and uses the best survivor
stopped_node        read the state of a node that is not running
loginspect          dump and verify a write-ahead log
owner, progress     helpers for file ownership and progress output
"""
