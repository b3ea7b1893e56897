package cmdclient

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/ctxtime"
)

// clearScreen moves the cursor to the top left corner, and erases the screen.
const clearScreen = "\x1b[H\x1b[2J"

// ShowStats shows the usage between two samples, once or until the user interrupts it. A format for
// scripts gets a single sample, and the first argument of show is then the zero value.
func ShowStats[T proto.Message](
	cli *Client, interval time.Duration, once bool, sample func() (T, error), show func(last, now T) output.Table,
) error {
	if interval < 100*time.Millisecond || interval > time.Hour {
		return failure.Usagef("--interval %s is out of range: want 100ms to 1h", interval)
	}

	first, err := sample()
	if err != nil {
		return err
	}
	if !cli.Format.IsTable() {
		var none T
		return cli.Print(first, show(none, first))
	}
	if output.IsTerminal(cli.Out) && !once {
		return showLiveStats(cli, interval, first, sample, show)
	}

	if !ctxtime.Sleep(cli.parent, interval) {
		return nil
	}
	second, err := sample()
	if err != nil {
		return err
	}
	return show(first, second).Print(cli.Out, cli.Format == output.FormatWide)
}

// showLiveStats redraws the screen after each interval. A failed sample is shown in place of the table.
func showLiveStats[T any](cli *Client, interval time.Duration, last T, sample func() (T, error), show func(last, now T) output.Table) error {
	for ctxtime.Sleep(cli.parent, interval) {
		cli.restartTimeout() // the time limit applies to each sample
		now, err := sample()
		if err != nil && cli.parent.Err() != nil {
			return err
		}

		fmt.Fprint(cli.Out, clearScreen)
		if err != nil {
			fmt.Fprintln(cli.Out, output.OneLine(failure.AsFailure(err).What))
			continue
		}
		if err := show(last, now).Print(cli.Out, cli.Format == output.FormatWide); err != nil {
			return err
		}
		last = now
	}
	return nil
}
