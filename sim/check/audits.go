package check

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// This file has checkers with many small rules. Each rule follows from the comment of one field.
//
//	records   compares each changed record with the log entry that has changed it
//	trials    applies further requests to copies of the newest state, and checks their answers and records
//	shims     compares the outputs of each shim with its inputs, and tries invalid lease pages on a copy
//	messages  checks the messages and the status of each daemon against its earlier steps
//
// None of them changes a run.

// The promises of this package.
const (
	FollowsEntry  = "a record follows from its log entry"
	Immutable     = "a stored record is not modified"
	AnswersTrials = "each possible request gets the right answer"
	ShimRules     = "a shim follows its protocol"
	NodeRules     = "a node follows its protocol"
)

// AuditPromises lists the promises of this package.
var AuditPromises = []string{FollowsEntry, Immutable, AnswersTrials, ShimRules, NodeRules}

// AuditsDisabled omits these checkers from new worlds. They would find many planted bugs before the checker that the bug tests.
var AuditsDisabled bool

// auditSite is the part of package check that these checkers use.
type auditSite struct {
	*world.World
	// Before has the records before the newest entry while checkers observe it, and otherwise the newest records.
	Before *newest.Records
	// Checks counts the checks by the name of the checker.
	Checks map[string]int
	// HasEffect reports whether the answer to an accepted command has the requested values.
	HasEffect func(*logv1.Command, *logv1.Response) bool
}

// subscribeAudits subscribes all checkers to a new world.
func subscribeAudits(w auditSite) {
	if !AuditsDisabled {
		subscribeRecords(w)
		subscribeTrials(w)
		subscribeShims(w)
		subscribeMessages(w)
	}
}
