/* A model of what coord adds to Raft: followers that commit by themselves, the read index, and members that lost data.
 *
 * coord/docs/contributing/model.md describes the bounds and the abstractions. spin.py defines the bounds as macros.
 * Names in backquotes are places in the code, relative to coord/core/raft.
 *
 *     RULE(name)                true, unless the search removes this safety rule
 *     REQUIRE(name, condition)  the condition, or true if the search removes this safety rule
 *     WITNESS(name, condition)  reports that the search has reached a situation
 */

#define RULE(name)                (REMOVED != name)
#define REQUIRE(name, condition)  (REMOVED == name || (condition))
#define WITNESS(name, condition)  WHEN(condition) c_code { static int seen; if (!seen) puts("witness " #name); seen = 1; } END
#define CHECK(name, condition)    name = (condition); assert(name)

#define WHEN(condition)  if :: (condition) ->
#define END              :: else fi; skip
#define MIN(a, b)        ((a) < (b) -> (a) : (b))
#define MAX(a, b)        ((a) > (b) -> (a) : (b))

/* The safety rules. */
mtype = {
    one_vote_per_term,                /* `server.Raft._on_request_vote` */
    candidate_is_up_to_date,          /* `log.Log.is_up_to_date` */
    old_terms_are_ignored,            /* `server.Raft._handle_other_term` */
    reply_reports_the_disk,           /* `follower.Follower.finish_turn` */
    leader_counts_its_disk,           /* `leader.Leader._advance_commit` */
    leader_commits_its_term,          /* `leader.Leader._advance_commit` */

    append_reports_the_disk,          /* `leader.Leader._durable_index_for` */
    follower_waits_for_leaders_disk,  /* `follower.Follower.finish_turn` */
    follower_waits_for_its_disk,      /* `follower.Follower.finish_turn` */
    follower_commits_its_term,        /* `follower.Follower.finish_turn` */
    follower_commits_if_intact,       /* `follower.Follower.finish_turn` */

    read_waits_for_term_start,        /* `leader.Leader.finish_turn` */
    read_covers_leaders_commits,      /* `leader.Leader.read_index` */
    read_covers_followers_commits,    /* `leader.Leader.read_index` */
    read_starts_a_round,              /* `leader.Leader.finish_turn` */
    read_waits_for_a_quorum,          /* `leader.Leader._answer_confirmed` */
    asker_confirms_if_intact,         /* `leader.Leader._is_majority_with` */
    asker_reports_its_loss,           /* `server.Raft.send` */

    loss_survives_a_restart,          /* `stored.Stored.integrity` */
    vote_counts_if_intact,            /* `quorum.is_quorum` */
    lost_majority_does_not_elect,     /* `quorum.is_quorum` */
    reply_counts_if_intact,           /* `quorum.agreed_if_intact` */
    pre_vote_finds_an_unused_term,    /* `server.Raft._on_request_pre_vote` */
    new_link_closes_the_old_link,     /* `coord.server.network.peers.PeerSockets.adopt_peer` */
    recovery_has_a_barrier,           /* `leader.Leader.on_recovering`, reason 1 in `recovery` */
    recovery_waits_for_a_quorum,      /* `leader.Leader._continue_recovery`, reasons 2 and 3 in `recovery` */
    lost_leader_has_a_barrier,        /* `leader.Leader._continue_own_recovery` */
    recovery_names_the_incarnation    /* `server.Raft._on_set_integrity` */
};

/* The properties. */
hidden byte election_safety;       /* Each term has at most one successful election. */
hidden byte state_machine_safety;  /* Members never commit different entries at one index. */
hidden byte linearizable_read;     /* A read index covers all that any member had committed when the read began. */

/* A log is a number with one octal digit per entry: the entry's term. The lowest digit is index 1. */
#define PREFIX(log, index)   ((log) & ((1 << 3 * (index)) - 1))
#define TERM_AT(log, index)  ((((log) << 3) >> 3 * (index)) & 7)
#define LAST_INDEX(log)      ((log > 0) + (log > 7) + (log > 63) + (log > 511) + (log > 4095) + (log > 32767))
#define LAST_TERM(log)       TERM_AT(log, LAST_INDEX(log))
#define NONE 7  /* no member */

/* The members from 0 to VOTERS - 1 are voters. A further member is getting its vote, and only that member has the joint
 * configuration. It can campaign and lead, but it needs a majority of the old voters, to which it does not belong. */
#define IS_VOTER(member)      ((member) < VOTERS)
#define IS_MAJORITY(count)    (2 * (count) > VOTERS)
#define LAST_PEER             (MEMBERS - 2)

mtype = { Follower, Candidate, Leader };
mtype = { RequestVote, VoteReply, Append, AppendReply, ReadIndex, SetIntegrity, NewerTerm };
mtype = { Unasked, Asked, Waiting, UnderWay, Ended };

typedef Message {  /* `messages.Message` */
    mtype kind;
    byte sender, receiver, term, round;
    byte index;        /* durable_index of an Append; match_index of an AppendReply */
    byte incarnation;  /* in a reply: 0, unless the reply is a `messages.RecoveringReply` */
    int entries
};

typedef Progress {  /* `progress.Progress` and `recovery.PeerRecovery` */
    unsigned match_index : 3;
    unsigned acked_round : 4;
    unsigned since : 4;
    unsigned incarnation : 2;
    unsigned barrier : 3;
    bool recovers, is_over
};

typedef Member {
    /* `server.Raft` */
    unsigned term : 3;
    unsigned voted_for : 3 = NONE;
    unsigned leader : 3 = NONE;
    unsigned durable_index : 3;
    unsigned incarnation : 2;
    bool is_lost;
    /* `follower.Follower` */
    unsigned match_index : 3;
    unsigned leader_durable_index : 3;
    unsigned round : 4;  /* also the leader's round */
    /* `candidate.Candidate`: sets of members, one bit for each */
    unsigned votes : 5;
    unsigned lost_votes : 5;
    /* `leader.Leader` */
    unsigned term_start : 3;
    unsigned commit_index : 3;
    unsigned sent_durable_index : 3;
    mtype role = Follower;
    int entries;
    Progress peers[MEMBERS - 1]
};

Member members[MEMBERS];
Message message;                  /* The message of this step. */
chan delayed = [1] of { Message };
byte me;                          /* The member that acts. */
byte writes, losses;              /* Numbers of these events so far. */

/* The one read of a run (`reads.ReadRounds`). */
mtype read_state = Unasked;
byte read_asker, read_leader, read_round, read_index;

/* History, which only the properties use. */
byte elected_terms;               /* One bit for each term. */
int committed;                    /* Longest log that any member has committed. */
byte committed_before_read;

hidden byte i, j, found, agreeing, agreeing_intact, lost_voters, is_agreed;

#define my              members[me]
#define PEER(number)    ((me + 1 + number) % MEMBERS)
#define PROGRESS(of)    my.peers[(of + MEMBERS - 1 - me) % MEMBERS]
#define HAS(set, voter) (IS_VOTER(voter) && (set) >> voter & 1)
#define VOTERS_IN(set)  (HAS(set, 0) + HAS(set, 1) + HAS(set, 2) + HAS(set, 3) + HAS(set, 4))
#define MY_LOSS         (my.is_lost -> my.incarnation : 0)

/* `leader.Leader._is_majority_with`, apart from the follower's integrity */
#define IS_MAJORITY_WITH(member)  (IS_VOTER(me) && IS_VOTER(member) && (VOTERS == 2 || VOTERS == 3 && !my.is_lost))

inline count_voter(member, has_reached, has_lost) {
    WHEN(IS_VOTER(member))
        agreeing = agreeing + (has_reached);
        agreeing_intact = agreeing_intact + (has_reached && REQUIRE(reply_counts_if_intact, !has_lost));
        lost_voters = lost_voters + has_lost
    END
}

/* `quorum.agreed_if_intact`: set is_agreed to whether a quorum has reached a value. */
#define AGREE(ours, field, value) \
    agreeing = 0; agreeing_intact = 0; lost_voters = 0; \
    count_voter(me, ours >= value, my.is_lost); \
    for (j : 0 .. LAST_PEER) { count_voter(PEER(j), my.peers[j].field >= value, my.peers[j].recovers) }; \
    is_agreed = IS_MAJORITY(agreeing_intact) || agreeing == VOTERS && !IS_MAJORITY(lost_voters)

/* All roles. */

inline clear_message() {
    message.kind = 0; message.sender = 0; message.receiver = 0; message.term = 0;
    message.round = 0; message.index = 0; message.incarnation = 0; message.entries = 0
}

inline send(what, to) {
    found = to;
    clear_message();
    message.kind = what; message.sender = me; message.receiver = found; message.term = my.term
}

inline commit(last) {  /* `server.Raft.commit` */
    CHECK(state_machine_safety, PREFIX(my.entries ^ committed, MIN(last, LAST_INDEX(committed))) == 0);
    committed = committed | PREFIX(my.entries, last)
}

inline become_follower() {  /* `server.Raft.become_follower` */
    WHEN((read_state == Waiting || read_state == UnderWay) && read_leader == me) read_state = Ended END;
    my.role = Follower; my.leader = NONE;
    my.match_index = 0; my.leader_durable_index = 0; my.round = 0; my.votes = 0; my.lost_votes = 0;
    my.term_start = 0; my.commit_index = 0; my.sent_durable_index = 0;
    for (i : 0 .. LAST_PEER) {
        my.peers[i].match_index = 0; my.peers[i].acked_round = 0; my.peers[i].since = 0; my.peers[i].barrier = 0;
        my.peers[i].incarnation = 0; my.peers[i].recovers = false; my.peers[i].is_over = false
    }
    skip
}

inline append_entry() {  /* `leader.Leader.propose` */
    assert(LAST_INDEX(my.entries) < 6);
    my.entries = my.entries | my.term << 3 * LAST_INDEX(my.entries)
}

inline flush() { my.durable_index = LAST_INDEX(my.entries) }

inline restart() {  /* `server.Raft.__init__` */
    my.entries = PREFIX(my.entries, my.durable_index);
    my.is_lost = my.is_lost && RULE(loss_survives_a_restart);
    become_follower()
}

/* Elections. */

/* An intact member needs no pre-vote in the model. A member that has lost data needs the pre-votes of all voters. */
#define GRANTS(member)  (!IS_VOTER(member) || members[member % MEMBERS].term <= my.term)
#define WINS_PRE_VOTE   (!my.is_lost || GRANTS(0) && GRANTS(1) && GRANTS(2) && GRANTS(3) && GRANTS(4))

inline become_candidate() {  /* `server.Raft.become_candidate`, `candidate.Candidate.on_persisted` */
    /* The pre-votes came over new links, so a vote request from before the loss cannot arrive any more. */
    WHEN(my.is_lost && RULE(new_link_closes_the_old_link) && len(delayed) > 0)
        delayed ? message;
        WHEN(message.kind != RequestVote || message.sender != me || message.term <= my.term) delayed ! message END;
        clear_message()
    END;
    become_follower();
    my.role = Candidate; my.term++; my.voted_for = me; my.votes = 1 << me; my.lost_votes = my.is_lost << me;
    flush()
}

inline become_leader() {  /* `server.Raft.become_leader`, `leader.Leader.__init__` */
    CHECK(election_safety, (elected_terms >> my.term & 1) == 0);
    elected_terms = elected_terms | 1 << my.term;
    my.role = Leader; my.votes = 0; my.lost_votes = 0;
    my.is_lost = my.is_lost && RULE(lost_leader_has_a_barrier);
    append_entry();
    my.term_start = LAST_INDEX(my.entries)
}

#define RANK(log)  (8 * LAST_TERM(log) + LAST_INDEX(log))

inline on_request_vote() {  /* `server.Raft._on_request_vote`, `follower.Follower.grant_vote` */
    WHEN(REQUIRE(one_vote_per_term, my.voted_for == NONE || my.voted_for == message.sender)
         && REQUIRE(candidate_is_up_to_date, RANK(message.entries) >= RANK(my.entries)))
        my.voted_for = message.sender;
        flush();
        send(VoteReply, message.sender);
        message.incarnation = MY_LOSS
    END
}

inline on_vote_reply() {  /* `candidate.Candidate._count_vote`, `quorum.is_quorum` */
    my.votes = my.votes | 1 << message.sender;
    WHEN(message.incarnation && RULE(vote_counts_if_intact)) my.lost_votes = my.lost_votes | 1 << message.sender END;
    WHEN(!my.is_lost && IS_MAJORITY(VOTERS_IN(my.votes ^ my.lost_votes))
         || VOTERS_IN(my.votes) == VOTERS && REQUIRE(lost_majority_does_not_elect, !IS_MAJORITY(VOTERS_IN(my.lost_votes))))
        WITNESS(lost_member_is_elected, my.is_lost && committed);
        WITNESS(recovered_member_is_elected, !my.is_lost && my.incarnation);
        become_leader()
    END
}

/* The follower. */

inline on_append() {  /* `server.Raft._follow`, `follower.Follower.on_append` */
    WHEN(my.leader != message.sender) become_follower(); my.leader = message.sender END;
    found = LAST_INDEX(message.entries);
    WHEN(PREFIX(my.entries, found) != message.entries)
        do
        :: PREFIX(my.entries ^ message.entries, my.durable_index) != 0 ->
            WITNESS(durable_entry_is_truncated, true);
            my.durable_index--
        :: else -> break
        od;
        my.entries = message.entries
    END;
    my.match_index = MAX(my.match_index, found);
    my.round = MAX(my.round, message.round);
    my.leader_durable_index = MAX(my.leader_durable_index, message.index)
}

inline finish_followers_turn() {  /* `follower.Follower.finish_turn` */
    found = my.match_index;
    WHEN(RULE(follower_waits_for_its_disk)) found = MIN(found, my.durable_index) END;
    WHEN(RULE(follower_waits_for_leaders_disk)) found = MIN(found, my.leader_durable_index) END;
    WHEN(REQUIRE(follower_commits_its_term, TERM_AT(my.entries, found) == my.term)
         && REQUIRE(follower_commits_if_intact, !my.is_lost))
        WHEN(found > LAST_INDEX(committed))
            WITNESS(follower_commits_first, true);
            WITNESS(follower_commits_after_the_next_election, elected_terms >> my.term > 1);
            WITNESS(follower_commits_what_the_leader_lost, members[my.leader].entries == 0);
            WITNESS(recovered_follower_commits, my.incarnation)
        END;
        commit(found)
    END
}

inline send_append_reply() {  /* `follower.Follower.finish_turn`, `server.Raft.send` */
    send(AppendReply, my.leader);
    message.round = my.round;
    message.index = (RULE(reply_reports_the_disk) -> MIN(my.match_index, my.durable_index) : my.match_index);
    message.incarnation = MY_LOSS
}

inline on_set_integrity() {  /* `server.Raft._on_set_integrity`, without the vote for the leader */
    WHEN(my.is_lost && REQUIRE(recovery_names_the_incarnation, message.incarnation == my.incarnation))
        WITNESS(member_recovers_after_a_second_loss, my.incarnation == 2);
        my.is_lost = false
    END
}

/* The leader. */

inline send_append(to, last) {  /* `leader.Leader._send_append` */
    send(Append, to);
    message.entries = PREFIX(my.entries, last);
    message.round = my.round;
    WHEN(IS_MAJORITY_WITH(message.receiver))
        message.index = (RULE(append_reports_the_disk) -> MIN(my.durable_index, last) : last)
    END;
    WHEN(READ) my.sent_durable_index = MAX(my.sent_durable_index, message.index) END
}

inline start_round() { assert(my.round < 15); my.round++ }

#define peer  PROGRESS(message.sender)

inline on_recovering() {  /* `leader.Leader.on_recovering`, `leader.Leader._recover` */
    if
    :: message.incarnation > peer.incarnation || !peer.recovers && message.incarnation == peer.incarnation ->
        start_round();
        peer.match_index = 0; peer.acked_round = 0;
        peer.recovers = true; peer.incarnation = message.incarnation; peer.since = my.round;
        peer.barrier = LAST_INDEX(my.entries) + RULE(recovery_has_a_barrier)
    :: else
    fi;
    peer.is_over = false
}

inline on_append_reply() {  /* `leader.Leader.on_append_reply` */
    WHEN(message.round >= peer.since)
        WHEN(READ || !RULE(recovery_has_a_barrier)) peer.acked_round = MAX(peer.acked_round, message.round) END;
        /* The leader compares match_index only with indexes of its own term, so lower values need no states. */
        WHEN(REQUIRE(leader_commits_its_term, message.index >= my.term_start))
            peer.match_index = MAX(peer.match_index, message.index)
        END;
        WHEN(peer.is_over) peer.recovers = false; peer.is_over = false; peer.barrier = 0 END
    END
}

inline continue_recovery(progress) {  /* `leader.Leader._continue_recovery` */
    if
    :: RULE(recovery_has_a_barrier) -> is_agreed = my.commit_index >= progress.barrier
    :: else -> AGREE(my.round, acked_round, progress.since)  /* A quorum only answers a heartbeat. */
    fi;
    if
    :: LAST_INDEX(my.entries) < progress.barrier -> append_entry()
    :: else ->
        WHEN(REQUIRE(recovery_waits_for_a_quorum, is_agreed) && progress.match_index >= progress.barrier)
            progress.is_over = true;
            send(SetIntegrity, PEER(other));
            message.incarnation = progress.incarnation
        END
    fi;
    skip
}

inline answer_read() {  /* `leader.Leader._answer_reads` */
    WITNESS(read_covers_a_commit_unknown_to_the_leader, committed_before_read > my.commit_index);
    WITNESS(read_needs_no_round, read_state == Waiting);
    WITNESS(lost_member_reads, members[read_asker].is_lost);
    CHECK(linearizable_read, read_index >= committed_before_read);
    read_state = Ended
}

inline finish_leaders_turn() {  /* `leader.Leader.finish_turn` */
    found = (RULE(leader_counts_its_disk) -> my.durable_index : LAST_INDEX(my.entries));
    for (i : my.commit_index + 1 .. LAST_INDEX(my.entries)) {  /* `leader.Leader._advance_commit` */
        AGREE(found, match_index, i);
        WHEN(is_agreed && REQUIRE(leader_commits_its_term, i >= my.term_start))
            WITNESS(only_all_voters_commit, !IS_MAJORITY(agreeing_intact));
            WITNESS(leader_commits_before_its_disk, i > my.durable_index);
            WITNESS(last_term_commits, my.term == TERMS);
            commit(i);
            my.commit_index = i
        END
    }
    /* `leader.Leader._continue_own_recovery` */
    WHEN(my.is_lost && MIN(my.commit_index, my.durable_index) >= my.term_start)
        WITNESS(lost_leader_recovers, true);
        my.is_lost = false
    END;
    WHEN(read_state == Waiting && read_leader == me
         && REQUIRE(read_waits_for_term_start, my.commit_index >= my.term_start))
        WITNESS(deposed_leader_gets_a_read, LAST_TERM(committed) > my.term);
        WHEN(RULE(read_covers_leaders_commits)) read_index = my.commit_index END;
        WHEN(RULE(read_covers_followers_commits)) read_index = MAX(read_index, my.sent_durable_index) END;
        if
        :: read_asker != me && IS_MAJORITY_WITH(read_asker) &&
           REQUIRE(asker_confirms_if_intact, !PROGRESS(read_asker).recovers) -> answer_read()
        :: else ->
            WHEN(RULE(read_starts_a_round)) start_round() END;
            read_state = UnderWay; read_round = my.round
        fi
    END;
    WHEN(read_state == UnderWay && read_leader == me)
        AGREE(my.round, acked_round, read_round);
        WHEN(REQUIRE(read_waits_for_a_quorum, is_agreed)) answer_read() END
    END
}

/* Inputs. */

inline begin_read() {  /* `server.Raft.read_index` */
    committed_before_read = LAST_INDEX(committed);
    read_asker = me;
    if
    :: my.role == Leader -> read_state = Waiting; read_leader = me
    :: else ->
        read_state = Asked;
        send(ReadIndex, my.leader);
        WHEN(RULE(asker_reports_its_loss)) message.incarnation = MY_LOSS END
    fi
}

inline receive() {  /* `server.Raft.step` */
    me = message.receiver;
    WHEN(message.term > my.term) my.term = message.term; my.voted_for = NONE; become_follower() END;
    WHEN(REQUIRE(old_terms_are_ignored, message.term == my.term))
        if
        :: message.kind == RequestVote -> on_request_vote()
        :: message.kind == VoteReply && my.role == Candidate -> on_vote_reply()
        :: message.kind == Append -> on_append()
        :: message.kind == SetIntegrity && my.leader == message.sender -> on_set_integrity()
        :: (message.kind == AppendReply || message.kind == ReadIndex) && my.role == Leader ->
            WHEN(message.incarnation) on_recovering() END;
            if
            :: message.kind == AppendReply -> on_append_reply()
            :: else -> read_state = Waiting; read_leader = me
            fi
        :: else
        fi
    END;
    WHEN(message.kind == ReadIndex && read_state == Asked) read_state = Ended END;
    WHEN(message.sender != me) clear_message() END  /* Otherwise the message is this member's answer. */
}

inline finish_turn() {  /* `server.Raft.take_ready` */
    WHEN(!SLOW_DISKS) flush() END;
    if
    :: my.role == Leader -> finish_leaders_turn()
    :: my.leader != NONE -> finish_followers_turn()
    :: else
    fi;
    skip
}

/* Choose any index from 0 to the given index. */
inline choose_index(highest) {
    chosen = highest;
    do
    :: break
    :: chosen > 0 -> chosen--
    od
}

inline act_on_peer() {
    if
    :: d_step { my.role == Candidate -> send(RequestVote, PEER(other)); message.entries = my.entries }
    :: d_step { my.term > members[PEER(other)].term -> send(NewerTerm, PEER(other)) }
    :: d_step { my.peers[other].recovers -> continue_recovery(my.peers[other]) }
    :: my.role == Leader -> choose_index(LAST_INDEX(my.entries)); skip; d_step { send_append(PEER(other), chosen) }
    :: else
    fi
}

inline act() {
    if
    :: d_step {
        my.role != Leader && MAY_CAMPAIGN(me, my.term + 1) && REQUIRE(pre_vote_finds_an_unused_term, WINS_PRE_VOTE) ->
        become_candidate()
    }
    :: d_step { my.role == Leader && writes < WRITES -> writes++; append_entry() }
    :: d_step { my.durable_index < LAST_INDEX(my.entries) -> my.durable_index++ }  /* `server.Raft.persisted` */
    :: d_step { my.leader != NONE -> send_append_reply() }
    :: d_step { READ && read_state == Unasked && (my.role == Leader || my.leader != NONE) -> begin_read() }
    :: d_step { RESTARTS -> restart() }
    :: losses < LOSSES && MAY_LOSE(me) ->  /* The member starts with a part of its log, and knows of the loss. */
        choose_index(my.durable_index);
        losses++;
        d_step {
            my.durable_index = chosen;
            restart();
            my.term = LAST_TERM(my.entries); my.voted_for = NONE; my.is_lost = true; my.incarnation++
        }
    :: choose_index(LAST_PEER);
        other = chosen;
        if
        :: !IS_LINKED(me, PEER(other))
        :: else -> act_on_peer()
        fi
    fi
}

active proctype cluster() {
    byte other, chosen;

    d_step {  /* Member 0 has won term 1 with the votes of the smallest majority. */
        for (i : 0 .. VOTERS / 2) { members[i].term = 1; members[i].voted_for = 0 }
        become_leader();
        WHEN(!SLOW_DISKS) flush() END
    }
    skip;
end:
    do
    :: atomic {
        read_state != Ended ->
        if
        :: choose_index(MEMBERS - 1); me = chosen; act()
        :: delayed ? message
        fi;
        skip;
        d_step { WHEN(message.kind == 0) finish_turn() END };
        do  /* The network. A message that a member can send again is lost by not sending it. */
        :: message.kind == 0 -> break
        :: d_step { message.kind != 0 -> receive(); finish_turn() }
        :: d_step { message.kind == VoteReply -> clear_message() }
        :: d_step { message.kind != 0 && MAY_DELAY(message.kind) && len(delayed) == 0 -> delayed ! message; clear_message() }
        od;
        me = 0; other = 0; chosen = 0
    }
    od
}
