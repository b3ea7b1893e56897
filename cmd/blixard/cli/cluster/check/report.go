package check

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/version"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
)

// result is how a step has ended.
type result string

const (
	passed  result = "ok"
	skipped result = "skipped"
	warned  result = "warning"
	failed  result = "FAILED"
)

// outcome is what a step has found.
type outcome struct {
	result result
	// details is public. Except for the names of nodes, a string from the cluster must pass a filter such as publicCode.
	details string
	// cause is private, and may be nil. The report gets only its codes.
	cause error
	// hints are private sentences of the cluster.
	hints []string
	took  time.Duration
}

func pass(format string, args ...any) outcome {
	return outcome{result: passed, details: fmt.Sprintf(format, args...)}
}

func skip(because string) outcome { return outcome{result: skipped, details: "because " + because} }

func warn(format string, args ...any) outcome {
	return outcome{result: warned, details: fmt.Sprintf(format, args...)}
}

func fail(format string, args ...any) outcome {
	return outcome{result: failed, details: fmt.Sprintf(format, args...)}
}

func (o outcome) causedBy(err error) outcome {
	o.cause = err
	return o
}

var (
	codePattern    = regexp.MustCompile(`^[A-Za-z]{1,40}$`)
	versionPattern = regexp.MustCompile(`\d+\.\d+(\.\d+)?(\+[0-9a-f]{7,12}(-dirty)?)?`)
)

// publicCode returns those values that are single words. They must be from fields for programs, such as a reason.
func publicCode(values ...string) string {
	var words []string
	for _, value := range values {
		if codePattern.MatchString(value) {
			words = append(words, value)
		}
	}
	return strings.Join(slices.Compact(words), " ") // a reason may repeat its phase
}

// publicControllers returns those of a host's cgroup controllers that the API defines.
func publicControllers(reported []string) string {
	var known []string
	for _, controller := range []string{"cpu", "memory", "pids"} {
		if slices.Contains(reported, controller) {
			known = append(known, controller)
		}
	}
	return strings.Join(known, " ")
}

// publicVersion returns the number and the commit in a version, without the text that a program may print around it.
func publicVersion(reported string) string {
	return cmp.Or(versionPattern.FindString(reported), "(unknown version)")
}

// publicCause returns the codes of an error, or "" if it has none.
func publicCause(err error) string {
	if detail := client.ErrorDetail(err); detail != nil {
		return publicCode(detail.Reason, detail.MessageKey)
	}
	if exit, ok := errors.AsType[*exitError](err); ok {
		return fmt.Sprint("exit code ", exit.code)
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return connect.CodeDeadlineExceeded.String()
	}
	if code := connect.CodeOf(err); code != connect.CodeUnknown {
		return code.String()
	}
	return ""
}

// line is the public part of an outcome.
type line struct {
	name, details string
	result        result
	took          string // empty if nothing was done
}

func (l line) detailsWithTime() string {
	if l.took == "" {
		return l.details
	}
	return l.details + " (" + l.took + ")"
}

// report has a line for each step, in their order.
type report struct{ lines []line }

func (r *report) add(name string, found outcome) line {
	added := line{name: output.OneLine(name), details: output.OneLine(found.details), result: found.result}
	if codes := publicCause(found.cause); codes != "" {
		added.details += " [" + codes + "]"
	}
	if found.took > 0 && found.result != skipped {
		added.took = found.took.String()
	}

	r.lines = append(r.lines, added)
	return added
}

func (r *report) count(wanted result) (n int) {
	for _, l := range r.lines {
		if l.result == wanted {
			n++
		}
	}
	return n
}

func (r *report) summary() string {
	return fmt.Sprintf("%d ok, %d failed, %d skipped, %s.", r.count(passed), r.count(failed), r.count(skipped), output.Count(r.count(warned), "warning"))
}

func (r *report) markdown() string {
	var page strings.Builder
	page.WriteString("# Check of a Blixard cluster\n\n")
	fmt.Fprintf(&page, "Written by blixard %s on %s: %s\n\n", version.String(), time.Now().UTC().Format(time.DateOnly), r.summary())

	page.WriteString("| step | result | details | time |\n|---|---|---|---|\n")
	for _, l := range r.lines {
		fmt.Fprintf(&page, "| %s | %s | %s | %s |\n", l.name, l.result, l.details, l.took)
	}
	return page.String()
}

// message returns the report for -o json, in the form of 'blixard doctor'. There, a skipped step is a warning.
func (r *report) message() *blixardv1.MachineReport {
	message := &blixardv1.MachineReport{}
	for _, l := range r.lines {
		check := &blixardv1.MachineCheck{Name: l.name, Message: l.detailsWithTime()}
		switch l.result {
		case passed:
			check.Result = blixardv1.CheckResult_CHECK_RESULT_OK
		case failed:
			check.Result = blixardv1.CheckResult_CHECK_RESULT_FAILED
		case warned:
			check.Result = blixardv1.CheckResult_CHECK_RESULT_WARNING
		case skipped:
			check.Result = blixardv1.CheckResult_CHECK_RESULT_WARNING
			check.Message = "skipped, " + check.Message
		}
		message.Checks = append(message.Checks, check)
	}
	return message
}
