// A model of "never two instances" (core/leases.go), for the model checker Spin.
//
// A VM runs on a host in epoch 1. The host renews its lease, a shim suspends and continues the instance, and
// leaders come and go. A fence of epoch 1 starts a replacement on another host, and the first host may then get
// epoch 2. Spin tries each order of these steps, with any delay between two of them, and checks one property:
//
//     The instance never executes once its replacement has started.
//
//     spin -run -E -m1000000 leases.pml                   finds no error
//     spin -DWITHOUT=FreezeFirst -run -E -bfs leases.pml  finds the shortest counterexample
//     spin -DWITHOUT=FreezeFirst -t -p leases.pml         prints its steps
//     spin -DREACH=Failover -run -E -bfs leases.pml       finds a run with a failover, and reports it as an error
//
// Spin writes files to the current directory, so run it on a copy. copies.pml continues with the VM's disk.
//
// To read Promela: "do" repeats, and "if" runs once, any one option ("::") whose first statement is true. A
// condition that is false blocks its process. No other process runs within "atomic".

// The rules. -DWITHOUT=NAME removes one, and models_test.go requires a counterexample for each.
mtype:rules = {
    LeaseFromHeartbeat,  // A lease counts from the sending of the heartbeat, not from the arrival of the Grant.
    RoundAfterHeartbeat, // A majority confirms the leader after the heartbeat has arrived.
    CatchUpFirst,        // A new leader commits and applies an entry of its own term before it grants.
    NoGrantWhileFencing, // A leader grants nothing in an epoch whose fence it has proposed.
    NoGrantWhenFenced,   // A leader grants nothing in an epoch whose fence it has applied.
    WindowAfterGrant,    // Each Grant restarts the window.
    WindowAfterElection, // A new leader waits a whole window.
    WholeWindow,         // The window covers the lease and the kill time, and not a tick less.
    FenceInOwnTerm,      // A fence counts only if it was appended in the term of its proposer.
    OnlyFenceReleases,   // The replacement waits for the commit of the fence, not only for the window.
    KernelTimer,         // The kernel kills the instance at the deadline, without the help of the shim.
    FreezeFirst,         // The shim freezes the instance before it turns the timer off.
    ArmFirst,            // The shim sets the timer before it thaws the instance.
    ClockAfterArm,       // Between these two steps, the shim checks that the deadline has not passed.
    SameEpoch,           // The shim uses only a lease of the instance's epoch.
    KilledStaysFrozen    // A frozen instance is not thawed by its kill, or for it.
}

// The goals, which show that the rules don't simply forbid everything. -DREACH=NAME searches for one.
mtype:goals = {
    Continuation,        // The instance continues after its lease has ended.
    NewLeaderContinues,  // It does so after an election, although the old leader has proposed a fence.
    KillAtDeadline,      // The timer kills the instance of a slow shim.
    DeposedLeaderGrants, // A leader sends a Grant after the election of its successor.
    Failover,            // The replacement starts.
    SuspendedInNewEpoch  // The host has a lease of epoch 2 while the instance of epoch 1 is still suspended.
}

#ifndef WITHOUT
#define WITHOUT 0
#endif
#ifndef REACH
#define REACH 0
#endif
#define rule(name) (WITHOUT != name)
#define goal(name, condition) assert(!(REACH == name && (condition)))

// The bounds of the model. Time itself has none.
#ifndef LEASE
#define LEASE 2 // ticks
#endif
#ifndef KILL
#define KILL 1 // ticks for which a frozen or killed instance still executes
#endif
#ifndef TERMS
#define TERMS 2 // leaders, one after the other
#endif
#define HEARTBEATS 2 // renewals that are under way at the same time
#define WINDOW (rule(WholeWindow) -> LEASE + KILL : LEASE + KILL - 1)

// ---- The state
//
// Each point in time is stored as the number of ticks until it, and is 0 once it has passed. So the number of
// states is finite, although a run may take any time.

// The replicated state has three stages.
mtype:stage = { FirstEpoch, Fenced, SecondEpoch }

// Raft. Terms count from 0.
byte term;                          // the newest term with a leader
byte committedTerm;                 // the newest term whose leader has committed an entry
bool isFenceAppended;               // a fence is in some log, and may still be committed
mtype:stage committed = FirstEpoch;

// The leader of each term. Nothing notifies a leader that it was deposed.
mtype:stage applied[TERMS] = FirstEpoch;
byte window[TERMS];                 // when it may propose a fence
bool hasProposedFence[TERMS];

// The host.
byte offered[HEARTBEATS];                // the end of the lease that each heartbeat under way would give
byte pageEpoch = 1;                 // the lease page, which the daemon writes and the shim reads
byte pageDeadline = LEASE;
byte shimDeadline;                  // the deadline that the shim has read, and is about to use

// The host's kernel.
bool isArmed = true;
byte timer = LEASE;
bool isFrozen;
byte frozenAt;                      // when the freeze has taken effect
bool isKilled;
byte killedAt;                      // when the kill has taken effect

bool hasLeaseEnded;                 // only for the goals: the lease has ended during the present suspension
bool isReplaced;                    // the replacement has started, and executes from then on

#define isSuspended (isFrozen && frozenAt == 0)
#define isGone      (isKilled && killedAt == 0)
#define executes    (!isSuspended && !isGone)

// ---- The property

active proctype NeverTwoInstances() {
    atomic { executes && isReplaced -> assert(false) }
}

// ---- The kernel and the time

// The kill ends the shim and the instance. Both may take further steps during the kill time.
inline kill() {
    if
    :: !isKilled ->
        isKilled = true
        killedAt = KILL
        isFrozen = isFrozen && rule(KilledStaysFrozen)
    :: else
    fi
}

inline fireTimerIfDue() {
    if
    :: isArmed && timer == 0 && rule(KernelTimer) ->
        goal(KillAtDeadline, executes)
        kill()
    :: else
    fi
}

inline arm()    { atomic { isArmed = true; timer = shimDeadline; fireTimerIfDue() } }
inline disarm() { atomic { isArmed = false; timer = 0 } }
inline freeze() { atomic { isFrozen = true; frozenAt = KILL } }
inline thaw()   { atomic { isFrozen = false; frozenAt = 0 } }

#define countDown(t) t = (t > 0 -> t - 1 : 0)

// A tick may come between any two steps, so each process and each message can be arbitrarily slow.
// An instance that is gone can't break the property, so "provided" ends the search there.
active proctype Time() provided (!isGone) {
    byte i
    do
    :: d_step {
        for (i : 0 .. TERMS - 1) { countDown(window[i]) }
        for (i : 0 .. HEARTBEATS - 1) { countDown(offered[i]) }
        i = 0
        countDown(pageDeadline)
        countDown(shimDeadline)
        countDown(timer)
        countDown(frozenAt)
        countDown(killedAt)
        fireTimerIfDue()
        hasLeaseEnded = REACH && isSuspended && (hasLeaseEnded || pageDeadline == 0)
    }
    od
}

// The daemon, an operator or a crash may end the shim at any time.
active proctype Killer() {
    atomic { kill() }
}

// ---- The shim (vmm/shim)

#define isOwnPage (pageEpoch == 1 || !rule(SameEpoch))

// The real shim freezes shortly before the deadline. Safety doesn't depend on that, so this one may freeze at any time.
active proctype Shim() provided (!isGone) {
running:
    do
    :: atomic { isOwnPage && pageDeadline > timer -> shimDeadline = pageDeadline }
        arm()
    :: rule(FreezeFirst) -> freeze(); disarm(); break
    :: !rule(FreezeFirst) -> disarm(); freeze(); break
    od

suspended:
    atomic { isOwnPage && pageDeadline > 0 -> shimDeadline = pageDeadline }
    if
    :: rule(ArmFirst) ->
        arm()

        // The shim may have been paused since it read the page. A timer that is set to the past fires at once, but
        // the kill takes time, in which a thawed instance would execute. If the deadline has passed, the shim stops here.
        shimDeadline > 0 || !rule(ClockAfterArm)
        goal(Continuation, hasLeaseEnded && !isKilled)
        goal(NewLeaderContinues, hasLeaseEnded && !isKilled && hasProposedFence[0] && committedTerm > 0)
        thaw()
    :: else ->
        thaw()
        arm()
    fi
    goto running
}

// ---- The renewal of a lease (core/granter.go, core/host_grant.go)

// The epoch in which a leader may grant, or 0.
#define isBlocked(l) (hasProposedFence[l] && rule(NoGrantWhileFencing))
#define grantableEpoch(l) \
    (applied[l] == SecondEpoch -> 2 : \
    (applied[l] == Fenced && rule(NoGrantWhenFenced) -> 0 : \
    (isBlocked(l) -> 0 : 1)))

inline mayGetLost() {
    if
    :: goto done
    :: skip
    fi
}

// Renewal follows one heartbeat and its Grant, and then the next. Several renewals run at once, so their messages overtake
// each other.
proctype Renewal(byte me) provided (!isGone) {
    byte leader, epoch
    do
    :: // The host sends a heartbeat.
        offered[me] = LEASE

        // The heartbeat reaches the leader of any term, which asks a majority for a confirmation: the round.
        // Only the leader of the newest term gets it.
        atomic {
            select (leader : 0 .. term)
            if
            :: leader != term && rule(RoundAfterHeartbeat) -> goto done
            :: leader > committedTerm && rule(CatchUpFirst) -> goto done
            :: else
            fi
            mayGetLost()
        }

        // The leader answers. It may have been deposed since the round.
        atomic {
            epoch = grantableEpoch(leader)
            if
            :: epoch == 0 -> goto done
            :: else
            fi
            window[leader] = (rule(WindowAfterGrant) -> WINDOW : window[leader])
            goal(DeposedLeaderGrants, leader < term)
            leader = 0
            mayGetLost()
        }

        // The Grant reaches the host, which extends the page even if its deadline has passed.
        atomic {
            offered[me] = (rule(LeaseFromHeartbeat) -> offered[me] : LEASE)
            if
            :: epoch > pageEpoch || (epoch == pageEpoch && offered[me] > pageDeadline) ->
                pageEpoch = epoch
                pageDeadline = offered[me]
            :: else
            fi
            goal(SuspendedInNewEpoch, pageEpoch == 2 && pageDeadline > 0 && isSuspended && !isKilled)

done:       // Forget the renewal, so that equal states look equal.
            leader = 0
            epoch = 0
            offered[me] = 0
        }
    od
}

// ---- The fence (core/fence.go, core/cluster/fence.go)

// The real leader fences only if something waits for it. This one may do so whenever its window has passed.
proctype Leader(byte me) {
    atomic {
        me <= term && window[me] == 0 ->
        hasProposedFence[me] = true
        isReplaced = isReplaced || !rule(OnlyFenceReleases)
    }

    // The proposal waits in a queue. After a later leader has committed an entry, it can be appended only in
    // a later term.
    atomic {
        me == committedTerm || (me < committedTerm && !rule(FenceInOwnTerm)) ->
        isFenceAppended = true
    }
}

inline commit(next) {
    committed = next
    applied[committedTerm] = next
}

// Raft is taken as correct, so only its results appear.
active proctype Raft() {
    do
    :: atomic { // An election. The new leader has no record of earlier Grants.
        term < TERMS - 1 ->
        term++
        window[term] = (rule(WindowAfterElection) -> WINDOW : 0)
    }
    :: atomic { // The new leader commits its first entry. An older fence has been committed by then, or never will be.
        committedTerm < term ->
        committedTerm = term
        isFenceAppended = false
        applied[term] = committed
    }
    :: atomic { // The fence is committed, and its entry places the VM on another host.
        isFenceAppended && committed == FirstEpoch ->
        commit(Fenced)
        isReplaced = true
        goal(Failover, true)
    }
    :: atomic { // The host has returned, and gets a new epoch.
        committed == Fenced ->
        commit(SecondEpoch)
    }
    od
}

// At the start, the first leader has just granted the lease.
init {
    byte i
    atomic {
        window[0] = WINDOW
        for (i : 0 .. TERMS - 1) { run Leader(i) }
        for (i : 0 .. HEARTBEATS - 1) { run Renewal(i) }
    }
}
