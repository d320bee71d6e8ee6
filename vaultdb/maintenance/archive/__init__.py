"""The archive: base backups and the committed log, from which any moment can be restored.

store, object_store   where an archive is kept: a directory, or S3, GCS or Azure
store_settings        checks the environment variables of an object store
format                the names and contents of an archive's objects
reader                lists and reads timelines, bases and the log
replay                reconstructs the state of a moment
lineage               compares timelines: which continues which, and the revisions that they have used
undo                  the keys of a moment for export and revert, without those purged since
writer                adds to a timeline, and prunes it
deletion              deletes a timeline that is no longer needed
verification          reads a whole timeline to find damage
archiver              the process `vaultdb archive`: its lease, threads and reports
source                the archiver's requests to the cluster
shipper               copies the log to the archive
tail                  archives the end of the log from the disks of stopped nodes
upkeep, check         take bases, check that the archive can be restored, and prune it
"""
