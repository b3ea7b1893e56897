package executor

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/guest/guestconn"
)

// This file is the host's side of a switch (vmm/switch.go). The guest's side is nixflake/modules/core/switch.nix.

const (
	// switchRequestTimeout limits one request to the guest. The switch itself has no limit, because a unit may migrate a database.
	switchRequestTimeout = time.Minute
	switchRetry          = time.Second
)

// beginSwitch executes a Switch action.
func (v *vm) beginSwitch(action vmm.Action) error {
	v.checkExit()
	if !v.isAliveAs(action.Instance) || v.rec.SpecGeneration == action.Assignment.SpecGeneration {
		return nil
	}

	if err := v.recordSwitch(action); err != nil {
		v.rec.SwitchError = err.Error()
		v.saveRecord()
		return err
	}
	v.updateNixRoots() // the store may have lost the root of the Build
	v.bootWatcher.stop()
	v.bootWatcher = v.watchBoot(v.exited)
	v.continueSwitch()
	return nil
}

// recordSwitch durably gives the instance the generation of an action, and forgets the boot report of the earlier one.
func (v *vm) recordSwitch(action vmm.Action) error {
	generation := action.Assignment.SpecGeneration
	runner := v.builtRunner(generation)
	program := action.Assignment.Spec.GetFlake().GetConfig().GetActivation().GetProgram()
	if !isRunner(runner) || program == "" || v.bootWatcher == nil {
		return errors.New("the host has no system that the guest can activate")
	}

	rec := *v.rec
	rec.SpecGeneration = generation
	rec.SwitchProgram = program
	rec.Nix = rec.Nix.clone()
	rec.Nix.Runners = rec.Nix.WithActivated(runner)
	if err := rec.resetBoot(v.paths, rec.GuestBoot.Addresses); err != nil {
		return fmt.Errorf("prepare for the guest's report: %w", err)
	}
	return v.replaceRecord(rec)
}

// continueSwitch asks a watched guest for the result of its recorded switch, if it has one, until it answers or ends.
func (v *vm) continueSwitch() {
	if v.rec.SwitchProgram == "" || v.rec.SwitchError != "" {
		return
	}

	ctx := v.exited
	argv := []string{v.rec.SwitchProgram, "switch", strconv.FormatUint(uint64(v.rec.SpecGeneration), 10)}
	ask := func() error {
		ctx, cancel := context.WithTimeout(ctx, switchRequestTimeout)
		defer cancel()
		return v.h.agents.RunCommand(ctx, v.paths.Run, argv)
	}

	v.h.workers.Go(func() {
		err := ask()
		for !isAnswerOfSwitch(err) && ctxtime.Sleep(ctx, switchRetry) {
			err = ask()
		}
		v.q.push(func() {
			if ctx.Err() == nil { // otherwise the instance has ended, or the next daemon asks again
				v.finishSwitch(ctx, err)
			}
		})
	})
}

// isAnswerOfSwitch reports whether the program has ended by itself. After any other error, the switch may still be under way.
func isAnswerOfSwitch(err error) bool {
	exit, hasExited := errors.AsType[*guestconn.ExitError](err)
	return err == nil || (hasExited && !exit.WasKilled())
}

// finishSwitch records and reports the answer of the guest.
func (v *vm) finishSwitch(ctx context.Context, err error) {
	if err != nil {
		v.rec.SwitchError = err.Error()
	} else {
		v.rec.SwitchProgram = ""
		v.rec.setBoot(v.bootWatcher.readNewest(ctx))
	}
	v.saveRecord()
	v.sendReport()
}
