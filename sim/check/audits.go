package check

// The audits are five checkers with many small rules. Each rule follows from the comment of one field, or from a table of times.
//
//	times     compares leases, windows and freezes with their specified lengths
//	records   compares each changed record with the log entry that has changed it
//	trials    applies further requests to copies of the newest state, and checks their answers and records
//	shims     compares the outputs of each shim with its inputs, and tries invalid lease pages on a copy
//	messages  checks the messages and the status of each daemon against its earlier steps
//
// None of them changes a run.

// The promises of the audits, except those in times.go.
const (
	FollowsEntry  = "a record follows from its log entry"
	Immutable     = "a stored record is not modified"
	AnswersTrials = "each possible request gets the right answer"
	ShimRules     = "a shim follows its protocol"
	NodeRules     = "a node follows its protocol"
)

// AuditPromises lists the promises of the audits.
var AuditPromises = []string{
	LeaseAsSpecified, WindowCoversLeases, FreezesOnTime, StopIsAnnounced,
	FollowsEntry, Immutable, AnswersTrials, ShimRules, NodeRules,
}

// AuditsDisabled omits the audits from new worlds. They would find many planted bugs before the checker that the bug tests.
var AuditsDisabled bool

// subscribeAudits subscribes the audits to a new world.
func (w *env) subscribeAudits() {
	w.subscribeLog()
	if !AuditsDisabled {
		w.subscribeTimes()
		w.subscribeRecords()
		if !w.skipsCostly {
			w.subscribeTrials()
		}
		w.subscribeShims()
		w.subscribeMessages()
	}
}
