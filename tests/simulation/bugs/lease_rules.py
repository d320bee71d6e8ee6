"""The rules on which local linearizable reads depend, each with the planted bugs that break it."""

from __future__ import annotations

from tests.simulation.bugs import lease_lengths, read_leases, read_path, reads
from tests.simulation.bugs.planting import Plant

RULES: dict[str, list[Plant]] = {
    "1. A leader that steps down stays bound until its grants have ended.": [
        read_leases.a_deposed_leader_votes_while_its_grants_last,
        lease_lengths.a_deposed_leader_is_bound_only_for_the_usual_time,
    ],
    "2. A transfer of leadership or a change of members waits until all grants have ended.": [
        read_leases.a_transfer_does_not_wait_for_the_grants,
        read_leases.a_membership_is_committed_while_grants_last,
    ],
    "3. A grant names the index up to which the leader may have committed without the holder.": [
        read_leases.a_holder_ignores_the_index_of_a_grant,
        read_leases.a_renewal_counts_as_a_confirmation,
    ],
    "4. A holder confirms only the entries that it has marked.": [
        read_leases.entries_are_confirmed_although_some_were_not_marked,
        read_leases.a_holder_trusts_entries_of_an_earlier_leader,
    ],
    "5. A consensus process withdraws its predecessor's lease when it starts.": [
        read_leases.a_restart_leaves_the_old_lease_in_shared_memory,
    ],
    "6. A read that has waited too long for an uncommitted entry asks the leader.": [
        read_path.a_read_waits_for_an_entry_that_was_replaced,
        read_path.every_read_waits_for_a_stalled_commit,
    ],
    "7. Scans, and reads whose revision is used, wait for all entries that the node has received.": [
        read_path.a_scan_waits_only_for_the_known_commits,
        read_path.a_read_whose_revision_is_used_goes_by_its_marks,
        read_path.the_first_part_of_a_long_read_goes_by_its_marks,
        read_path.the_later_parts_of_a_long_read_wait_only_for_a_revision,
    ],
    "8. A read reports the revision of the state that it has read.": [
        read_path.a_read_reports_the_revision_of_its_newest_value,
    ],
    "9. Every key that an entry may change is marked, unless reads of that key ignore the marks.": [
        read_path.a_range_delete_marks_no_keys,
        read_path.a_value_with_a_deadline_goes_by_its_mark,
        read_path.a_value_with_a_lease_goes_by_its_mark,
        read_path.the_first_branch_of_a_transaction_is_not_marked,
        read_path.the_second_branch_of_a_transaction_is_not_marked,
        read_path.a_change_of_a_ttl_is_not_marked,
    ],
    "10. The api gets exactly one state from the cache.": [
        read_path.the_api_reads_a_write_that_is_not_published,
        read_path.a_write_is_published_before_its_keys,
        read_path.the_api_does_not_notice_overwritten_records,
    ],
    "11. A new lease marks all keys, and a leader publishes each commit before anybody else hears of it.": [
        read_leases.a_new_lease_has_no_floor,
        reads.the_api_hears_of_commits_when_its_lease_is_renewed,
    ],
    "12. A lease is renewed only for a holder that keeps up.": [
        read_leases.a_holder_that_confirms_nothing_is_renewed,
    ],
    "13. The messages about read leases wait for `vaultdb cluster upgrade`.": [
        read_path.a_lease_is_requested_before_the_upgrade,
        lease_lengths.a_long_lease_is_requested_before_the_upgrade,
    ],
    "14. Holders hear of a commit at once.": [
        read_path.a_holder_hears_of_a_commit_lazily,
    ],
    "15. A read that finds no key waits for all entries that the node has received.": [
        read_path.a_missing_key_goes_by_its_mark,
        read_path.the_key_of_released_mirrors_goes_by_its_mark,
    ],
    "16. A leader relies only on what a follower has promised, and can keep even after a restart.": [
        lease_lengths.a_long_promise_binds_only_for_the_usual_time,
        lease_lengths.the_leader_counts_on_the_length_that_it_asked_for,
        lease_lengths.a_promise_is_longer_than_a_restarted_node_waits,
    ],
    "17. A shorter length affects only future promises and grants.": [
        lease_lengths.a_shorter_promise_replaces_a_longer_one,
        lease_lengths.a_shorter_grant_replaces_a_longer_one,
    ],
    "18. Values that were fetched ahead of the read index are checked like cached ones.": [
        read_path.an_uncached_read_ignores_the_marks,
    ],
}
