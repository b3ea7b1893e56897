package rollout

import (
	"fmt"
	"slices"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// In Compose, a program that fails does not keep the other services from starting, unless they depend on its health or
// on its completion. Some guides rely on that: a worker crashes until a later command has set up its database.

// toleratesFailure reports whether the rollout continues after a task has failed. seen is the task's VM, or nil.
func (r *Rollout) toleratesFailure(t task, seen *blixardv1.VM) bool {
	if !r.plan.Options.AllowFailedPrograms || r.Failure != nil {
		return false
	}
	if !t.awaitsStart() || t.isPrerequisite || !hasProgramFailed(seen) {
		return false
	}

	// A service that had worked is rolled back, as in any deploy.
	return !t.group.has(func(c *Change) bool { return isUp(c.earlier()) })
}

func (t task) awaitsStart() bool {
	return t.verb == awaitStarted || t.verb == awaitUp || t.verb == awaitStable
}

// hasProgramFailed reports whether the program of a VM was started, and has then ended or become unhealthy.
func hasProgramFailed(vm *blixardv1.VM) bool {
	const (
		notExecutable = 126
		notFound      = 127
	)

	status := vm.GetStatus()
	if status.GetHealth() == blixardv1.HealthState_HEALTH_STATE_UNHEALTHY {
		return true
	}
	reason := vocab.VMReason(status.GetReason())
	wasStarted := status.GetExitCode() != notExecutable && status.GetExitCode() != notFound
	return wasStarted && (reason == vocab.Exited || reason == vocab.OutOfMemory)
}

// continueWithout reports the failure of a VM, and drops the tasks that need it to run. Prerequisites stay, and fail later.
func (r *Rollout) continueWithout(c *Change, err *Error) {
	text := fmt.Sprintf("is not up, and 'blixard logs %s' shows its output: %v", c.Name, err)
	r.events = append(r.events, Event{VM: c.Name, Text: text, Problem: true})

	r.tasks = slices.DeleteFunc(r.tasks, func(t task) bool {
		if t.verb == forgetBackup {
			return t.Change == c.VM()
		}
		needsRunningVM := t.awaitsStart() || slices.Contains([]verb{awaitCopied, move, awaitMoved}, t.verb)
		return t.Change == c && needsRunningVM && !t.isPrerequisite
	})
}
