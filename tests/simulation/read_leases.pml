/* A model of read leases (vaultdb/raft/read_leases.py) for the Spin model checker. test_lease_model.py runs it.
 *
 * There are three voters: the leader, the holder of a read lease, and a third node that may succeed the leader. Time is
 * discrete and the same on all nodes; the simulation covers clock drift and membership changes. Any process may pause
 * for any time. The last message of each kind stays in the network, so it can be delayed, repeated or never delivered.
 *
 * Each heartbeat asks for a short or a long lease, and each answer may promise only a short one. That also covers the
 * nodes of a release whose leases have a fixed length.
 *
 * Defining BUG as one of the numbers below breaks one rule, and Spin must then find a stale read.
 */
#define DEPOSED_LEADER_VOTES 1
#define TRANSFER_DOES_NOT_WAIT 2
#define COMMIT_DOES_NOT_WAIT 3
#define GRANT_INDEX_IS_IGNORED 4
#define RENEWAL_CONFIRMS 5
#define LEASE_COUNTS_FROM_RECEIPT 6
#define RESTART_KEEPS_LEASE 7
#define HOLDER_DOES_NOT_PROMISE 8
#define LEADER_COUNTS_WHAT_IT_ASKED 9
#define SHORTER_PROMISE_REPLACES 10
#define SHORTER_GRANT_REPLACES 11
#define RESTART_WAITS_BRIEFLY 12
#define DEPOSED_LEADER_WAITS_BRIEFLY 13
#ifndef BUG
#define BUG 0
#endif

#define SHORT 1
#define LONG 2
#define END 3
#define ENTRIES 2
#define MAX(a, b) ((a) > (b) -> (a) : (b))

byte now = 1;

/* The leader. */
bool leads = true, transfers, has_handed_over;
byte last, commit, leader_until, grant_until, confirmed;

/* The holder. */
byte until, received, granted, requested;

/* The time until which each node votes for no successor. A node that votes leaves the leader's term. */
byte leader_bound, holder_bound, third_bound;
bool holder_voted, successor_committed;

/* The messages in the network. */
byte heartbeat, asked, promise, request_heartbeat, request_time, grant_request, grant_duration, grant_index, confirmation;

#define GRANT_IS_OPEN (now < grant_until)
#define GRANT_END (request_heartbeat + asked < leader_until -> request_heartbeat + asked : leader_until)

inline make_promise(bound, length) {
  bound = (BUG == SHORTER_PROMISE_REPLACES -> now + length : MAX(bound, now + length));
  promise = heartbeat + (BUG == LEADER_COUNTS_WHAT_IT_ASKED -> asked : length)
}

inline request_lease(promised) {
  make_promise(holder_bound, promised);
  holder_bound = (BUG == HOLDER_DOES_NOT_PROMISE -> 0 : holder_bound);
  request_heartbeat = heartbeat;
  request_time = now;
  requested = now
}

active proctype cluster() {
end:
  do
  /* A read by the lease must know of every committed entry. */
  :: d_step { now < until && (successor_committed || commit > MAX(received, granted)) -> assert(false) }
  :: d_step { now < END -> now++ }

  /* The leader. The third node may have acknowledged any entry, so each has a quorum. */
  :: d_step { leads && !transfers && last < ENTRIES -> last++ }
  :: d_step { leads -> heartbeat = now; asked = SHORT }
  :: d_step { leads -> heartbeat = now; asked = LONG }
  :: d_step { leads && promise > leader_until -> leader_until = promise }
  :: d_step { leads && confirmation > confirmed -> confirmed = confirmation }
  :: d_step { leads && commit < last && (!GRANT_IS_OPEN || commit < confirmed || BUG == COMMIT_DOES_NOT_WAIT) -> commit++ }
  :: d_step {
       leads && !transfers && request_time && now < GRANT_END ->
       confirmed = (!GRANT_IS_OPEN || BUG == RENEWAL_CONFIRMS -> last : confirmed);
       grant_until = (BUG == SHORTER_GRANT_REPLACES -> GRANT_END : MAX(grant_until, GRANT_END));
       grant_request = request_time;
       grant_duration = GRANT_END - now;
       grant_index = last
     }
  :: d_step { leads -> transfers = true }
  :: d_step { leads && transfers && (!GRANT_IS_OPEN || BUG == TRANSFER_DOES_NOT_WAIT) -> has_handed_over = true }
  :: d_step {
       leads ->
       leads = false;
       leader_bound = now + (BUG == DEPOSED_LEADER_WAITS_BRIEFLY -> asked : LONG);
       leader_bound = (GRANT_IS_OPEN && BUG != DEPOSED_LEADER_VOTES -> leader_bound : 0)
     }

  /* The holder. */
  :: d_step { heartbeat && !holder_voted -> request_lease(asked) }
  :: d_step { heartbeat && !holder_voted -> request_lease(SHORT) }
  :: d_step { received < last && !holder_voted -> received++; confirmation = received }
  :: d_step {
       requested && grant_request == requested ->
       granted = (BUG == GRANT_INDEX_IS_IGNORED -> 0 : MAX(granted, grant_index));
       until = MAX(until, (BUG == LEASE_COUNTS_FROM_RECEIPT -> now : requested) + grant_duration)
     }
  /* A restart takes time, so the new process never makes a request at the same instant as the old one. */
  :: d_step {
       now > request_time ->
       until = (BUG == RESTART_KEEPS_LEASE -> until : 0);
       received = 0; granted = 0; requested = 0;
       holder_bound = now + LONG
     }

  /* The third node. The holder's vote does not end its lease here, so that safety does not depend on that. */
  :: d_step { heartbeat && !successor_committed -> make_promise(third_bound, asked) }
  :: d_step { heartbeat && !successor_committed -> make_promise(third_bound, SHORT) }
  :: d_step { third_bound = now + (BUG == RESTART_WAITS_BRIEFLY -> SHORT : LONG) }  /* It restarts. */
  :: d_step { now >= third_bound && now >= holder_bound -> holder_voted = true; successor_committed = true }
  :: d_step { has_handed_over || (now >= third_bound && !leads && now >= leader_bound) -> successor_committed = true }
  od
}
