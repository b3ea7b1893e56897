// A model of the promotion of a copy (vmm/storage/replica, core/copies), for the model checker Spin.
// leases.pml shows how to read and to run it.
//
// A disk has one block, and a copy on each of two hosts. A replication session is one instance of the VM with its block server.
// Session 1 writes to one copy. A fence promotes the other for session 2, and a second fence the first copy again
// for session 3. Spin checks two properties:
//
//     Each in-sync copy has the last write that a guest has seen as durable, or a later one.
//     A replaced writer gets no flush answered for a write that began after its successor had taken its copy.
//
// The model has no time, so a fence may come at any moment, and a replaced session continues until it is killed.
// That includes the block server of a suspended guest, which finishes old requests, and even a lease that has failed.

// The rules. -DWITHOUT=NAME removes one.
mtype:rules = {
    FlushWaitsForMirror, // A flush is answered only after each counted copy has synced the write.
    DropCommitsFirst,    // The writer counts a copy until its Drop is committed.
    EqualBeforeRead,     // The guest may not read until each in-sync copy is equal, or dropped.
    PromoteOnlyInSync,   // Only an in-sync copy becomes the writer.
    CopyRejectsOldEpoch, // A copy rejects the stream of an earlier session than the last one that has used it.
    OnlyWriterProposes,  // The cluster ignores the Drop and the Add of a replaced session.
    KillBeforeReuse      // A host kills a replaced instance and its block server before another session uses its copy.
}

// The goals, which show that the rules don't simply forbid everything. -DREACH=NAME searches for one.
mtype:goals = {
    WriteSurvives,       // The second session reads a write of the first.
    WriteWithoutMirror,  // A flush is answered after a Drop.
    FailoverAfterAdd,    // A copy that was dropped and added again is promoted.
    WriteAfterFailback   // A flush of the third session is answered.
}

#ifndef WITHOUT
#define WITHOUT 0
#endif
#ifndef REACH
#define REACH 0
#endif
#define rule(name) (WITHOUT != name)
#define goal(name, condition) assert(!(REACH == name && (condition)))

// The bounds of the model.
#define SESSIONS 3
#define WRITES 2 // of each session

// ---- The state

// Sessions alternate between the hosts. The number of a session is also its epoch.
#define home(session)   ((session) % 2)
#define mirror(session) (1 - home(session))

// The cluster's record.
byte writer = 1;            // the current session
bool isInSync[2] = true;

// The hosts.
byte block[2];              // the synced data of each copy; write n of session s stores 10s + n, so later is greater
byte label[2];              // the newest session that has used each copy
byte tenant[2];             // the session whose processes have each copy open, or 0
bool isKilled[SESSIONS + 1];

byte durable;               // the latest write that a guest has read, or whose flush was answered
bool wasAdded[2];           // only for the goals

// ---- The first property. The second is in Session.

#define hasLostWrite(host) (isInSync[host] && block[host] < durable)

active proctype NoWriteIsLost() {
    atomic { hasLostWrite(0) || hasLostWrite(1) -> assert(false) }
}

inline noteDurable(value) {
    durable = (value > durable -> value : durable)
}

// ---- The cluster and the hosts

// A fence promotes the mirror. The old writer's copy stays in sync until the next session drops it.
active proctype Fence() {
    do
    :: atomic {
        writer < SESSIONS && (isInSync[mirror(writer)] || !rule(PromoteOnlyInSync)) ->
        writer++
        isInSync[home(writer)] = true
        goal(FailoverAfterAdd, wasAdded[home(writer)])
    }
    od
}

// A host kills the processes of a session, or loses its power.
proctype Host(byte host) {
    do
    :: atomic {
        tenant[host] != 0 ->
        isKilled[tenant[host]] = true
        tenant[host] = 0
    }
    od
}

// ---- A session

#define isFree(host)  (tenant[host] == 0 || tenant[host] > me || !rule(KillBeforeReuse))
#define accepts(host) (isFree(host) && (label[host] <= me || !rule(CopyRejectsOldEpoch)))
#define mayPropose    (writer == me || !rule(OnlyWriterProposes))
#define isAlive       (!isKilled[me])

// The session connects to the mirror, and makes it equal to its own copy.
inline equalize() {
    label[mirror(me)] = me
    block[mirror(me)] = block[home(me)]
}

proctype Session(byte me) {
    bool isCounted = true // flushes wait for the mirror
    bool isOpen           // the guest may use the disk
    bool isEqual, isAdding, isDropped
    byte count            // of writes so far
    byte pending          // the write whose flush has no answer yet, or 0
    bool isLocal, isMirrored, isLate

    // The session takes the copy on its host.
    atomic {
        writer >= me && label[home(me)] <= me && isFree(home(me)) ->
        tenant[home(me)] = me
        label[home(me)] = me
    }

    // The options without isAlive are messages, which may arrive after their sender has ended.
    do
    // Open.
    :: atomic {
        isAlive && !isOpen && !isEqual && accepts(mirror(me)) ->
        equalize()
        isEqual = true
    }
    :: atomic {
        isAlive && !isOpen && (isEqual || !isCounted || !rule(EqualBeforeRead)) ->
        isOpen = true
        goal(WriteSurvives, me == 2 && durable > 0)
        noteDurable(block[home(me)])
    }

    // A write, its two syncs in any order, and the answer to its flush.
    :: atomic {
        isAlive && isOpen && pending == 0 && count < WRITES ->
        count++
        pending = 10 * me + count
        isLate = label[mirror(me)] > me
    }
    :: atomic {
        isAlive && pending != 0 && !isLocal ->
        block[home(me)] = pending
        isLocal = true
    }
    :: atomic {
        pending != 0 && !isMirrored && isCounted && accepts(mirror(me)) ->
        block[mirror(me)] = pending
        isMirrored = true
    }
    :: atomic {
        isAlive && isLocal && (isMirrored || !isCounted || !rule(FlushWaitsForMirror)) ->
        assert(!isLate)
        goal(WriteWithoutMirror, !isMirrored)
        goal(WriteAfterFailback, me == 3)
        noteDurable(pending)
        pending = 0
        isLocal = false
        isMirrored = false
    }

    // Drop: the cluster commits it, which cancels an earlier Add. Later the writer sees the commit.
    :: atomic {
        isCounted && !isDropped && mayPropose ->
        isInSync[mirror(me)] = false
        isAdding = false
        isDropped = true
    }
    :: atomic {
        isAlive && isCounted && (isDropped || !rule(DropCommitsFirst)) ->
        isCounted = false
        isDropped = false
    }

    // Add: the mirror catches up, and is counted. Later the cluster commits the Add.
    :: atomic {
        isAlive && isOpen && !isCounted && pending == 0 && accepts(mirror(me)) ->
        equalize()
        isCounted = true
        isAdding = true
    }
    :: atomic {
        isAdding && mayPropose ->
        isInSync[mirror(me)] = true
        wasAdded[mirror(me)] = (REACH != 0)
        isAdding = false
    }
    od
}

init {
    byte i
    atomic {
        for (i : 0 .. 1) { run Host(i) }
        for (i : 1 .. SESSIONS) { run Session(i) }
    }
}
