package session

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
)

// clearScreen moves the cursor to the top left corner, and erases the screen.
const clearScreen = "\x1b[H\x1b[2J"

// ShowStats shows the usage between two samples, once or until the user interrupts it. A format for
// scripts gets a single sample, and the first argument of show is then the zero value.
func ShowStats[T proto.Message](
	s *Session, interval time.Duration, once bool, sample func() (T, error), show func(last, now T) output.Table,
) error {
	if interval < 100*time.Millisecond || interval > time.Hour {
		return failure.Usagef("--interval %s is out of range: want 100ms to 1h", interval)
	}

	first, err := sample()
	if err != nil {
		return err
	}
	if !s.Format.IsTable() {
		var none T
		return s.Print(first, show(none, first))
	}
	if output.IsTerminal(s.Out) && !once {
		return showLiveStats(s, interval, first, sample, show)
	}

	if !s.sleep(interval) {
		return nil
	}
	second, err := sample()
	if err != nil {
		return err
	}
	return show(first, second).Print(s.Out, s.Format == output.FormatWide)
}

// showLiveStats redraws the screen after each interval. A failed sample is shown in place of the table.
func showLiveStats[T any](s *Session, interval time.Duration, last T, sample func() (T, error), show func(last, now T) output.Table) error {
	for s.sleep(interval) {
		s.restartTimeout() // the time limit applies to each sample
		now, err := sample()
		if err != nil && s.parent.Err() != nil {
			return err
		}

		fmt.Fprint(s.Out, clearScreen)
		if err != nil {
			fmt.Fprintln(s.Out, output.OneLine(failure.AsFailure(err).What))
			continue
		}
		if err := show(last, now).Print(s.Out, s.Format == output.FormatWide); err != nil {
			return err
		}
		last = now
	}
	return nil
}

// sleep waits for a duration, and reports whether that has passed without an interruption of the command.
func (s *Session) sleep(d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-s.parent.Done():
		return false
	}
}
