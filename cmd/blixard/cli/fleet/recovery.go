package fleet

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// stopAt ends a rollout at a VM that is not up, and returns the error for the user. The steps in rest
// were not activated. After an interrupt, all VMs stay as they are.
func (r *rollout) stopAt(st *step, rest []*step, cause error) error {
	if r.s.CommandContext().Err() != nil {
		return cause
	}
	r.undoUpdates(rest)
	r.printConsole(st.name)
	f := *failure.AsFailure(cause)
	if f.Code != failure.ExitTimeout {
		f.Code = failure.ExitError
	}
	f.Next = r.recoverVM(st) + "; --skip " + st.name + " deploys the others"
	if st.create || st.restart {
		if err := r.setFailedAnnotation(st, map[string]string{failedAnnotation: st.goodPath}); err != nil {
			fmt.Fprintf(r.s.Err, "A later deploy may not stop at %s: %s\n", st.name, output.OneLine(failure.AsFailure(err).Error()))
		}
	}
	fmt.Fprintf(r.s.Err, "The deploy has stopped at %s. No further VM was restarted or deleted.\n", st.name)
	return &f
}

// setFailedAnnotation sets the VM's failedAnnotation to its value in annotations, or removes it.
func (r *rollout) setFailedAnnotation(st *step, annotations map[string]string) error {
	_, err := r.s.API.VM.UpdateVM(r.s.Context(), &blixardv1.UpdateVMRequest{
		Name: st.name, Uid: st.vm.Uid, Annotations: annotations, UpdateMask: []string{"annotations." + failedAnnotation}})
	return err
}

// recoverVM rolls a VM back if that can't harm its data, and returns the advice for the user.
func (r *rollout) recoverVM(st *step) string {
	const again = "correct the flake, and deploy again"
	if st.good == nil || !st.restart && !st.rejected {
		return fmt.Sprintf("%s; 'blixard vm logs %s' shows the whole console", again, st.name)
	}
	generation := st.good.Generation
	byHand := fmt.Sprintf("'blixard vm rollback %s --to %d --restart' returns to the last system that was up; or %s", st.name, generation, again)
	if !st.restart {
		return byHand
	}
	// A system that an earlier deploy has left may have changed the data, too.
	if !st.spec.GetFlake().GetConfig().GetStateless() || st.rejected && !st.previous.GetSpec().GetFlake().GetConfig().GetStateless() {
		fmt.Fprintf(r.s.Err, "%s was not rolled back, because the new system may have changed its data.\n", st.name)
		return byHand
	}
	vm, err := r.s.API.VM.RollbackVM(r.s.Context(), &blixardv1.RollbackVMRequest{
		Name: st.name, Uid: st.vm.Uid, Revision: st.vm.Revision, Generation: generation, Restart: true})
	if err != nil {
		fmt.Fprintf(r.s.Err, "%s could not be rolled back: %s\n", st.name, output.OneLine(failure.AsFailure(err).Error()))
		return byHand
	}
	fmt.Fprintf(r.s.Err, "Rolling %s back.\n", st.name)
	result := ""
	if vm, err = r.awaitBoot(vm); err == nil {
		result = "and " + r.describeBoot(vm)
	} else {
		result = "but is not up: " + failure.AsFailure(err).Error()
	}
	fmt.Fprintf(r.s.Err, "%s was rolled back to generation %d, %s\n", st.name, generation, output.OneLine(result))
	return again
}

// undoUpdates gives VMs their specs back, so that a later start doesn't run a part of a failed deploy.
// The time limit begins again, because it may be what has ended the deploy.
func (r *rollout) undoUpdates(steps []*step) {
	r.s.RestartTimeout(startTimeout + r.BootTimeout)
	for _, st := range steps {
		var spec *blixardv1.VMSpec
		switch {
		case st.restart && st.previous != nil && st.previous.Generation != st.vm.Generation: // also after an interrupted deploy
			spec = st.previous.Spec
		case st.update && st.vm.Generation != st.before.Generation:
			spec = st.before.Spec
		default:
			continue
		}
		if err := r.submitSpec(st, spec); err != nil {
			fmt.Fprintf(r.s.Err, "%[1]s gets its new spec at its next start; 'blixard vm rollback %[1]s' prevents that.\n", st.name)
		} else {
			fmt.Fprintf(r.s.Err, "%s was not restarted, and has its earlier spec again.\n", st.name)
		}
	}
}

const (
	consoleBytes = 16 << 10
	consoleLines = 25
)

// printConsole prints the end of a VM's console.
func (r *rollout) printConsole(name string) {
	var text []byte
	stream, err := r.s.API.VM.StreamVMLogs(r.s.Context(), &blixardv1.StreamVMLogsRequest{Name: name, TailBytes: consoleBytes})
	if err == nil {
		for len(text) < 2*consoleBytes && stream.Receive() { // the guest may keep writing
			text = append(text, stream.Msg().Data...)
		}
		err = stream.Err()
		stream.Close()
	}
	lines := lastLines(string(text), consoleLines)
	if len(lines) == 0 {
		fmt.Fprintf(r.s.Err, "The console of %s is not available: %s\n", name, output.OneLine(failure.AsFailure(cmp.Or(err, errNoOutput)).Error()))
		return
	}
	fmt.Fprintf(r.s.Err, "The end of the console of %s:\n  | %s\n", name, strings.Join(lines, "\n  | "))
}

var (
	errNoOutput = errors.New("the VM has no output")
	// controlSequence matches the colors and cursor movements in the output of systemd.
	controlSequence = regexp.MustCompile(`\x1b(\[[0-?]*[ -/]*[@-~]|M)`)
)

// lastLines returns the last lines of a guest's output that have text, without control characters.
func lastLines(text string, limit int) (lines []string) {
	for line := range strings.Lines(controlSequence.ReplaceAllString(text, "")) {
		if line = strings.TrimSpace(output.OneLine(line)); line != "" {
			lines = append(lines, output.Shorten(line, 400))
		}
	}
	return lines[max(0, len(lines)-limit):]
}
