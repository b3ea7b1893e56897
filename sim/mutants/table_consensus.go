package mutants

import (
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/check"
	"github.com/blixard/blixard/sim/check/refusals"
)

// consensusBugs are the bugs of Raft, its disk, requests and access.
var consensusBugs = []Mutant{
	// Watches.
	{
		Name: "EventsDroppedSilently", What: "a watch continues although the state has dropped some of its events",
		Caught: []string{watched}, Harder: sim.SmallLimits,
	},
	// The disk, and Raft's use of it.
	{
		Name: "AnswersBeforeSync", What: "what claims that entries are durable leaves before they are",
		Caught: []string{durable},
	},
	{
		Name: "EarlyAck", What: "the disk says durable before it is",
		Caught: []string{durable},
	},
	{
		Name: "VoteNotStored", What: "the vote of a server is not stored",
		Caught: []string{durable},
	},
	{
		Name: "VoteForgotten", What: "a server that starts ignores its stored vote",
		Caught: []string{leaders}, Story: votesTwice,
	},
	{
		Name: "ConfChangeEarly", What: "changes of the configuration are used before they are committed, several at a time",
		Caught: []string{states, leaders, histories, lost, panics, check.GainsVote}, Story: twoServersLeave, Config: fiveServers,
	},
	{
		Name: "HardStateFirst", What: "the hard state is durable before the entries that it speaks of",
		Caught: []string{panics, opens}, Harder: sim.SlowDisksAndCrashes,
	},
	{
		Name: "AppliedBeyondCommit", What: "the state on disk is ahead of the commit index beside it, and is not repaired",
		Caught: []string{panics, opens}, Harder: sim.Crashes,
	},
	{
		Name: "BatchOutOfOrder", What: "the operations of a batch take effect in the wrong order",
		Caught: []string{opens, panics, states, logs, lost, durable}, Harder: sim.Crashes,
	},
	{
		Name: "AppliedApart", What: "the applied index is in another transaction than what was applied",
		Caught: []string{states, panics, opens}, Harder: sim.SlowDisksAndCrashes,
	},
	{
		Name: "CutBeyondDurable", What: "the log is cut beyond the durable state",
		Caught: []string{opens, panics, stops}, Harder: sim.ShortLog,
	},
	// Snapshots.
	{
		Name: "NewerSnapshot", What: "a snapshot carries newer records than its index says",
		Caught: []string{states}, Harder: sim.ShortLog,
	},
	{
		Name: "SnapshotMissesTable", What: "a snapshot leaves out the answers to requests",
		Caught: []string{states}, Harder: sim.ShortLog,
	},
	{
		Name: "RestoreMerges", What: "a snapshot is added to the old state instead of replacing it",
		Caught: []string{states, opens, panics}, Harder: sim.ShortLog,
	},
	// Clients.
	{
		Name: "NoDedupe", What: "every attempt of a client has a request id of its own",
		Caught: []string{histories, rollback}, Harder: sim.BusyAndCrashes, Few: true,
	},
	{
		Name: "MergedRequestsShareIndex", What: "requests that wait for the same write share an entry, and so a revision and a uid",
		Caught: []string{"a request has a revision of its own"},
	},
	{
		Name: "ConflictUnseen", What: "a change is made to a VM that another user has changed since it was read",
		Caught: []string{refusals.Refused, conditions},
	},
	{
		Name: "ReportsConflict", What: "a change is refused because a host has reported since the VM was read",
		Caught: []string{refusals.Accepted, conditions},
	},
	{
		Name: "LabelsForgotten", What: "an update of a spec forgets the labels in the same request",
		Caught: []string{"a request has its effect", lost},
	},
	{
		Name: "ClockInRequestID", What: "request ids begin with the time by the client's clock",
		Caught: []string{firstAnswer},
	},
	{
		Name: "FloorIsRevision", What: "forgetting an answer raises the floor to the revision of its request, not to its index",
		Caught: []string{requestOnce}, Harder: sim.LateDuplicates,
	},
	{
		Name: "AnswersByOrder", What: "an answer goes to the oldest request",
		Caught: []string{histories, "a retry gets the first answer", "a request is answered in time", panics}, Harder: sim.Lagging,
	},
	{
		Name: "StaleRead", What: "linearizable reads are answered from the server's own state",
		Caught: []string{histories}, Harder: sim.Lagging,
	},
	{
		Name: "UidByName", What: "a VM's uid is made from its name",
		Caught: []string{histories, once, placed, twoInstances},
	},
	// Upgrades.
	{
		Name: "ChangeWithoutLevel", What: "a newer binary applies entries in its own way before the cluster is at its level",
		Caught: []string{states}, Harder: sim.Upgrades,
	},
	{
		Name: "OldBinaryContinues", What: "a binary that is older than its cluster applies what it does not know",
		Caught: []string{beyond}, Harder: sim.Upgrades,
	},
	{
		Name: "ServersRaise", What: "the cluster is raised when its servers are upgraded, whatever its hosts are",
		Caught: []string{raised}, Harder: sim.Upgrades,
	},
	// The state.
	{
		Name: "EntriesCorrupted", What: "one server gets other log entries than the rest",
		Caught: []string{logs, states}, Few: true,
	},
	{
		Name: "BigFacts", What: "hosts claim twice the memory that they have",
		Caught: []string{capacity}, Few: true, Harder: sim.Crowded,
	},
	{
		Name: "PriorityIgnored", What: "what waits for a host is placed oldest first, whatever its priority",
		Caught: []string{inTurn}, Story: hostLossWithPriorities,
	},
	// Requests, events and explanations.
	{
		Name: "DryRunCreates", What: "a creation with validate_only creates the VM",
		Caught: []string{"a refusal or a dry run changes nothing"}, Harder: sim.Exploring,
	},
	{
		Name: "AnonymousDeletion", What: "the event of a deletion names no user",
		Caught: []string{"an important change has an event"},
	},
	{
		Name: "ExplainIgnoresLoad", What: "an explanation treats each host as empty",
		Caught: []string{"an explanation agrees with the scheduler"}, Story: drainWithoutRoom, Config: sim.Config{Servers: 1},
	},
	{
		Name: "GraceShortened", What: "a guest is killed half a second before the end of its grace period",
		Caught: []string{"a guest gets its grace period"},
	},
	{
		Name: "AssignmentsRepeated", What: "each Grant has all assignments of its host",
		Caught: []string{"a converged cluster is quiet"},
	},
	{
		Name: "LargeEntryCut", What: "an entry that changes more than one batch holds loses a record on the disk",
		Caught: []string{states, opens}, Harder: sim.LargeSpecs,
	},
	// Access.
	{
		Name: "SenderUnchecked", What: "a node does not compare a sender's id with its key",
		Caught: []string{notForged, twoInstances, placed}, Harder: sim.Intruders,
	},
	{
		Name: "HostSpeaksAsServer", What: "a host may send the messages of servers",
		Caught: []string{notForged, twoInstances, placed}, Harder: sim.Intruders,
	},
	{
		Name: "GrantFromHost", What: "a host accepts assignments from another host",
		Caught: []string{twoInstances, placed}, Harder: sim.Intruders,
	},
	{
		Name: "RemovedServerEndorsed", What: "the endorsement of a server counts after its removal",
		Caught: []string{notForged}, Harder: sim.Intruders,
	},
	{
		Name: "EditorReachesHost", What: "an editor may create a VM that is a program",
		Caught: []string{withinRights}, Harder: sim.Intruders,
	},
	{
		Name: "EditorUsesProject", What: "an editor's VM may use and take what belongs to a project",
		Caught: []string{withinRights, check.AnswersTrials}, Harder: sim.Trespassers,
	},
	{
		Name: "ProjectIsForgotten", What: "a change of a VM without a project in its request takes the VM out of its project",
		Caught: []string{check.ProjectIsKept}, Harder: sim.Trespassers,
	},
	{
		Name: "EvictionKeepsTokens", What: "the tokens that an evicted server has seen stay valid",
		Caught: []string{onlyMembers, spentOnce}, Harder: evictions,
	},
	{
		Name: "KeysFromBeforeEviction", What: "keys that were created before the eviction of a server complete it",
		Caught: []string{"an evicted server does not get the new keys"}, Harder: evictions,
	},
	{
		Name: "InvitationSurvivesRestore", What: "a restored cluster accepts the invitations in its backup",
		Caught: []string{spentOnce}, Harder: sim.Resuming,
	},
	{
		Name: "InvitationNotSpent", What: "an invitation stays valid after its use",
		Caught: []string{spentOnce}, Harder: sim.Intruders,
	},
	{
		Name: "RemovedUserStays", What: "the key of a removed user stays valid",
		Caught: []string{onlyMembers, "an important change has an event"}, Harder: sim.Intruders,
	},
	{
		Name: "TicketForAnyImage", What: "a host with a VM may read all images",
		Caught: []string{ticketNeeded}, Harder: sim.Intruders,
	},
	{
		Name: "TicketForAnyHost", What: "a host gets the tickets that the other host needs",
		Caught: []string{ticketNeeded}, Harder: sim.Intruders,
	},
	{
		Name: "TicketOutlivesTerm", What: "the ticket of an earlier leader stays valid",
		Caught: []string{ticketExpires}, Harder: sim.Intruders,
	},
	{
		Name: "NoTicketForDisks", What: "the target of an offline move gets no ticket",
		Caught: []string{ticketGiven}, Story: migrateOfflineToHost, Config: sim.Config{Servers: 1, Hosts: 2},
	},
	// Moved and copied servers.
	{
		Name: "MovedServerDoesNotWait", What: "a server at a new address takes part in Raft at once",
		Caught: []string{waitsForMove}, Harder: sim.Relocating,
	},
	{
		Name: "OldStartIsAccepted", What: "the leader records the start of an outdated clone",
		Caught: []string{oneDisk}, Harder: sim.Relocating,
	},
	{
		Name: "OriginalCountsUntilApplied", What: "the original gets the entry that replaces it",
		Caught: []string{oneDisk}, Harder: sim.Relocating,
	},
	{
		Name: "AnyDiskAnswers", What: "a server accepts messages for another clone of its disk",
		Caught: []string{oneDisk}, Harder: sim.Relocating,
	},
	{
		Name: "AdmittedWithoutSnapshot", What: "a clone continues the log from what the original has acknowledged",
		Caught: []string{panics, waitsForMove}, Harder: sim.Relocating,
	},
	{
		Name: "StartAnnouncedBeforeWrite", What: "a server announces a start number that is not durable",
		Caught: []string{keepsServer}, Harder: sim.SlowDisksAndCrashes,
	},
}

// evictions has intruders, and evicts nodes often.
func evictions(c *sim.Config) {
	sim.Intruders(c)
	c.Mix.Weights = map[string]int{"Evict": 4, "Join": 1}
}
