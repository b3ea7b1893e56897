package session

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
)

// ShowStats shows the usage between two samples, once or until the user interrupts it.
func ShowStats[T proto.Message](s *Session, interval time.Duration, once bool, sample func() (T, error), show func(last, now T) output.Table) error {
	if interval < 100*time.Millisecond || interval > time.Hour {
		return failure.Usagef("--interval %s is out of range: want 100ms to 1h", interval)
	}
	last, err := sample()
	if err != nil {
		return err
	}
	if !s.Format.IsTable() {
		var none T
		return s.Print(last, show(none, last))
	}
	live := output.IsTerminal(s.Out) && !once
	for {
		select {
		case <-time.After(interval):
		case <-s.parent.Done():
			return nil
		}
		if live { // the time limit applies to each sample
			s.restartTimeout()
		}
		now, err := sample()
		if err != nil && (!live || s.parent.Err() != nil) {
			return err
		}
		if live {
			fmt.Fprint(s.Out, "\x1b[H\x1b[2J")
		}
		if err != nil {
			fmt.Fprintf(s.Out, "%s\n", output.OneLine(failure.AsFailure(err).What))
			continue
		}
		if err := show(last, now).Print(s.Out, s.Format == output.FormatWide); err != nil || !live {
			return err
		}
		last = now
	}
}
