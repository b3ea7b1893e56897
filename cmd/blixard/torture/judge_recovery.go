package torture

import (
	"fmt"
	"slices"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Recovery is the state of the cluster after the faults.
type Recovery struct {
	// Problems has all that has not healed in time, and each crash of a program.
	Problems []string
	// Before and After list the processes, files, links and rules of the machines: before the subjects were created,
	// and after their deletion.
	Before, After []string
}

// Leftovers returns the entries of After that Before lacks. An entry that has become more frequent counts too.
func (r Recovery) Leftovers() (leftovers []string) {
	expected := map[string]int{}
	for _, entry := range r.Before {
		expected[entry]++
	}

	for _, entry := range r.After {
		expected[entry]--
		if expected[entry] < 0 {
			leftovers = append(leftovers, entry)
		}
	}
	return leftovers
}

// judgeRecovery requires that the cluster has healed without a person, and that nothing is left over.
func judgeRecovery(r Recovery) Verdict {
	verdict := Verdict{Judge: RecoveryJudge, Violations: slices.Clone(r.Problems)}
	leftovers := r.Leftovers()
	for _, entry := range leftovers {
		verdict.addViolation("left over: %s", entry)
	}

	switch {
	case len(r.Problems) > 0:
		verdict.Phrase = "NOT HEALTHY"
	case len(leftovers) > 0:
		verdict.Phrase = fmt.Sprintf("%d LEFT OVER", len(leftovers))
	case len(r.After) == 0:
		verdict.Phrase = "NO INVENTORY"
		verdict.addViolation("the machines were not examined, so the run proves nothing")
	default:
		verdict.Phrase = "healthy, nothing left over"
	}
	return verdict
}

// NodeProblems returns why a node is not a ready host with a vote.
func NodeProblems(node *blixardv1.Node) (problems []string) {
	status := node.GetStatus()
	if status.GetPhase() != blixardv1.NodePhase_NODE_PHASE_READY || status.GetReason() != "" {
		problems = append(problems, fmt.Sprintf("%s is in %v: %s %s", node.Name, status.GetPhase(), status.GetReason(), status.GetMessage()))
	}
	if !status.GetVoter() {
		problems = append(problems, fmt.Sprintf("%s has no vote: %s", node.Name, status.GetVoteMessage()))
	}
	if peers := status.GetUnreachablePeers(); len(peers) > 0 {
		problems = append(problems, fmt.Sprintf("%s can't reach %v", node.Name, peers))
	}
	return problems
}

// VMProblems returns why a VM is not running with all of its copies.
func VMProblems(vm *blixardv1.VM) (problems []string) {
	status := vm.GetStatus()
	if status.GetPhase() != blixardv1.VMPhase_VM_PHASE_RUNNING {
		problems = append(problems, fmt.Sprintf("%s is in %v: %s", vm.Name, status.GetPhase(), status.GetMessage()))
	}
	if status.GetHealth() == blixardv1.HealthState_HEALTH_STATE_UNHEALTHY {
		problems = append(problems, fmt.Sprintf("%s is unhealthy: %s", vm.Name, status.GetHealthMessage()))
	}

	for _, container := range vm.GetContainers() {
		state := container.GetStatus()
		hasCompleted := state.GetFinished() && state.GetExitCode() == 0
		if state.GetPhase() != blixardv1.VMPhase_VM_PHASE_RUNNING && !hasCompleted {
			problems = append(problems, fmt.Sprintf("%s is in %v: %s", container.Name, state.GetPhase(), state.GetMessage()))
		}
	}

	var disks []*blixardv1.Replication
	for _, volume := range status.GetVolumes() {
		disks = append(disks, volume.GetReplication())
	}
	for _, disk := range status.GetDisks() {
		disks = append(disks, disk.GetReplication())
	}

	hasCopies := false
	for _, disk := range disks {
		if disk.GetWantedCopies() < 2 {
			continue
		}
		hasCopies = true
		if len(disk.Copies) != int(disk.WantedCopies) || slices.ContainsFunc(disk.Copies, isNotReady) {
			problems = append(problems, fmt.Sprintf("a disk of %s has the copies %v", vm.Name, disk.Copies))
		}
	}
	if hasCopies && !status.GetSurvivesHostLoss() {
		problems = append(problems, vm.Name+" would not survive the loss of its host")
	}
	return problems
}

func isNotReady(c *blixardv1.VolumeCopy) bool { return c.State != blixardv1.CopyState_COPY_STATE_READY }
