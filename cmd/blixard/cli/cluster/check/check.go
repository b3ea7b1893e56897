// Package check is 'blixard cluster check', which tests a real cluster through its API, and writes a report for a public issue.
//
// A check is a series of steps. Each has its own time limit, and adds one line to the report. The first steps only read
// (nodes.go). The others use a probe: a small VM with a volume, one for each host and hypervisor (probe.go).
//
// Any sentence of the cluster or of a guest may quote a secret, and no filter finds them all. So the report has only
// the sentences of this package, with numbers, versions, codes and the names of nodes (report.go). The text of an
// error goes to standard error instead.
package check

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/storage/backupfile"
	"github.com/blixard/blixard/cmd/blixard/failure"
)

// Cmd is 'blixard cluster check'.
type Cmd struct {
	Image  string `default:"busybox:1" placeholder:"IMAGE" help:"Image of the test VMs: BusyBox, with httpd and wget (default busybox:1)."`
	Report string `default:"blixard-check.md" placeholder:"FILE" help:"File to write or replace, or - for standard output (default blixard-check.md)." predictor:"file"`
}

// Help returns the details for --help.
func (*Cmd) Help() string {
	return `Blixard starts a small VM on each host, under each of its hypervisors. Each VM writes to a volume with two copies, downloads from a VM on another host, moves, and reads its data back. These VMs and volumes are deleted afterwards, and yours are left alone.

You can publish the report: it has the names of your nodes, but no addresses, secrets or error texts. The terminal shows the full errors.

--timeout limits each step. The exit code is 1 if a step has failed, and 0 if steps were only skipped or have warnings.`
}

func (c *Cmd) Run(ctx context.Context, flags *cmdclient.Flags, t *output.Terminal, open cmdclient.Opener) error {
	if !flags.Wait || flags.RequestID != "" {
		return failure.Usagef("--no-wait and --request-id can't be used, because the check makes many changes and waits for each")
	}
	k := &checker{terminal: t, stepLimit: flags.TimeLimit(), image: c.Image}

	if c.Report == "-" {
		if !t.Format.IsTable() {
			return failure.Usagef("--report - and -o %s can't be combined, because both write to standard output", t.Format)
		}
		k.run(ctx, open)
		if _, err := io.WriteString(t.Out, k.report.markdown()); err != nil {
			return err
		}
		return k.verdict(ctx)
	}

	// A wrong path should fail now, and not after minutes of work.
	file, err := backupfile.Create(c.Report)
	if err != nil {
		return err
	}
	defer file.Close() // Commit syncs the file

	k.run(ctx, open)
	if _, err := io.WriteString(file, k.report.markdown()); err != nil {
		return fmt.Errorf("cannot write %s: %w", c.Report, err)
	}
	if err := file.Commit(); err != nil {
		return err
	}

	summary := fmt.Sprintf("%s The report is in %s.\n", k.report.summary(), c.Report)
	if err := t.PrintText(k.report.message(), c.Report, summary); err != nil {
		return err
	}
	return k.verdict(ctx)
}

// checker is one run of the check.
type checker struct {
	terminal  *output.Terminal
	client    *cmdclient.Client // nil until the first step has opened it
	stepLimit time.Duration
	image     string
	report    report
}

// run fills the report, whatever the state of the cluster is.
func (k *checker) run(ctx context.Context, open cmdclient.Opener) {
	nodes, hasQuorum := k.survey(ctx, open)
	if hasQuorum {
		k.exercise(ctx, nodes)
	} else {
		k.note("VMs", skip("they need a cluster with a quorum"))
	}

	if ctx.Err() != nil {
		k.note("end", fail("the check was interrupted, so this report is incomplete"))
	}
}

// step calls do with a time limit, adds the outcome to the report, and returns its result. Once ctx has ended, steps are left out.
func (k *checker) step(ctx context.Context, name string, do func(context.Context) outcome) result {
	if ctx.Err() != nil {
		return skipped
	}
	limited, cancel := context.WithTimeout(ctx, k.stepLimit)
	defer cancel()

	progress := k.terminal.NewProgress()
	progress.Set("%s ...", output.OneLine(name))
	began := time.Now()
	found := do(limited)
	progress.Clear()

	if ctx.Err() != nil {
		found = skip("the check has ended early")
	}
	found.took = time.Since(began).Round(time.Millisecond)
	k.note(name, found)
	return found.result
}

// note adds a line to the report, and shows it with its private sentences.
func (k *checker) note(name string, found outcome) {
	added := k.report.add(name, found)
	fmt.Fprintf(k.terminal.Err, "%-8s %s: %s\n", added.result, added.name, added.detailsWithTime())

	private := found.hints
	if found.cause != nil {
		cause := failure.AsFailure(found.cause)
		private = append([]string{cause.What, cause.Why, cause.Next}, private...)
	}
	for _, sentence := range slices.Compact(private) {
		if sentence != "" {
			fmt.Fprintf(k.terminal.Err, "%-8s %s\n", "", output.OneLine(sentence))
		}
	}
}

// verdict returns the error with which the command ends, or nil.
func (k *checker) verdict(ctx context.Context) error {
	if ctx.Err() != nil {
		return &failure.Failure{Code: failure.ExitInterrupted, What: "the check was interrupted"}
	}
	if k.report.count(failed) == 0 {
		return nil
	}
	return &failure.Failure{
		Code: failure.ExitError,
		What: "the cluster has failed " + output.Count(k.report.count(failed), "step") + " of the check",
		Next: "begin with the first failure above; 'blixard cluster status' and 'blixard doctor' on its host show more",
	}
}
