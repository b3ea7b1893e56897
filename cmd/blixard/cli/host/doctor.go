package host

import (
	"context"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/cmd/blixard/local/doctor"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// DoctorCmd is 'blixard doctor'.
type DoctorCmd struct{}

// Help returns the detailed help text.
func (c *DoctorCmd) Help() string {
	return "The command examines the data directory and the other settings in blixard.toml, or in the file that $BLIXARD_CONFIG names. " +
		"It changes nothing. The exit code is 1 if a check has failed, and 0 if there are only warnings."
}

func (c *DoctorCmd) Run(ctx context.Context, g *cmdclient.Flags, t *output.Terminal) error {
	ctx, cancel := context.WithTimeout(ctx, g.TimeLimit())
	defer cancel()
	report := doctor.Examine(ctx, localMachine(t))

	table := output.Table{Head: []string{"CHECK", "RESULT", "DETAILS"}}
	var failed []string
	for _, check := range report.Checks {
		details := check.Message
		if check.Advice != "" {
			details += "; next: " + check.Advice
		}
		table.AddRow(check.Name, check.Name, output.KebabCase(check.Result.String(), "CHECK_RESULT_"), details)
		if check.Result == blixardv1.CheckResult_CHECK_RESULT_FAILED {
			failed = append(failed, check.Name)
		}
	}

	if err := t.Print(report, table); err != nil {
		return err
	}
	if len(failed) == 0 {
		return nil
	}

	what := "this machine can't run VMs with container images"
	if !daemon.CanRunGuests {
		what = "this machine can't be a server"
	}
	return &failure.Failure{
		Code: failure.ExitError,
		What: what,
		Why:  "failed checks: " + strings.Join(failed, ", "),
	}
}
