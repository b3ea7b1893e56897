package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
	"github.com/blixard/blixard/vmm/guest/abi"
)

// printError prints the error of a command, which may be nil, and returns the exit code.
func printError(t *output.Terminal, command *kong.Node, err error, requestID string) int {
	code := t.PrintError(err, requestID)
	if command == nil || err == nil {
		return code
	}
	if _, isOfProgram := errors.AsType[failure.ProgramExit](err); isOfProgram {
		return code
	}
	return adaptExitCode(command, err, code)
}

// adaptExitCode converts Blixard's exit code for err to the one that Docker's command of the same name has.
// It also keeps the errors of a command that runs a program apart from that program's codes.
func adaptExitCode(command *kong.Node, err error, code int) int {
	isDocker := command.Tag.Has("docker")
	runsProgram := implements[programRunner](command)

	_, isMisuse := errors.AsType[docker.Misuse](err)
	if isMisuse && (isDocker || command.Name == "run") {
		return failure.ExitError
	}

	if _, isOwn := errors.AsType[docker.OwnCode](err); isOwn {
		return code
	}

	// Docker's exec does not distinguish a missing program from one that can't be executed.
	isDockerExec := isDocker && command.Name == "exec"
	if isDockerExec && code == abi.ExitNotFound {
		return abi.ExitNotExecutable
	}

	// Docker's cp exits with 1 only if it has failed, and has no code for a copy that leaves something out.
	if command.Name == "cp" && code == failure.ExitPartial {
		return code
	}

	programDidNotStart := code > failure.ExitNotRun && code != failure.ExitInterrupted
	isAboutResource := slices.Contains([]int{failure.ExitNotFound, failure.ExitConflict, failure.ExitPartial}, code)
	isPlainErrorInDocker := code == failure.ExitUsage || code == failure.ExitNotRun || programDidNotStart
	switch {
	case runsProgram && programDidNotStart:
		return code
	case isDocker && isAboutResource:
		return failure.ExitError
	case runsProgram:
		return failure.ExitNotRun
	case isDocker && isPlainErrorInDocker:
		return failure.ExitError
	}
	return code
}

// printInterruption reports that the user has interrupted a call, which has ended with err.
func printInterruption(w io.Writer, err error) {
	if _, isChange := errors.AsType[*failure.RequestError](err); isChange {
		fmt.Fprintln(w, "blixard: interrupted; the cluster may still make the change")
	} else {
		fmt.Fprintln(w, "blixard: interrupted")
	}
}

// printUsageError prints an error of the parser, and returns the exit code. command may be nil.
func printUsageError(t *output.Terminal, command *kong.Node, f *failure.Failure) int {
	// kong has no types for its errors.
	isAboutArgument := strings.HasPrefix(f.What, `expected "<`) || strings.HasPrefix(f.What, "unexpected argument")
	if isAboutArgument {
		return printError(t, command, docker.Misuse{Failure: f}, "")
	}

	code := printError(t, command, f, "")
	isDocker := command != nil && command.Tag.Has("docker")
	isAboutFlag := strings.Contains(f.What, "--")
	if isDocker && isAboutFlag {
		return failure.ExitNotRun
	}
	return code
}

// hasFlagNamed reports whether one of the flags has a long name, which is given without dashes.
func hasFlagNamed(flags []*kong.Flag, name string) bool {
	return slices.ContainsFunc(flags, func(f *kong.Flag) bool { return f.Name == name })
}

// adviseStale recommends --stale if a command that has this flag failed without a quorum.
func adviseStale(command *kong.Node, err error) error {
	if err == nil || !hasFlagNamed(command.Flags, "stale") {
		return err
	}

	advised := *failure.AsFailure(err)
	if advised.Code != failure.ExitNoQuorum {
		return err
	}
	advised.Next += "; --stale shows the state of one server, which may be old"
	return &advised
}

// adviseForce recommends -f for the question of a command that has this flag of Docker.
func adviseForce(command *kong.Node, err error) error {
	f, ok := errors.AsType[*failure.Failure](err)
	if !ok || f.Next != output.SkipQuestion {
		return err
	}

	hasForce := slices.ContainsFunc(command.Flags, func(flag *kong.Flag) bool { return flag.Short == 'f' })
	if command.Name == "prune" && hasForce {
		f.Next = "-f skips the question"
	}
	return err
}

// guessedFlags has the real names of flags that users expect.
var guessedFlags = map[string]string{
	"--restart": "now", "--port": "publish", "--ports": "publish", "--vcpus": "cpus", "--health": "liveness",
}

// formatFlags has the values of -o that replace Docker's flags in the other lists.
var formatFlags = map[string]string{"-q": "name", "--quiet": "name", "--format": "json"}

// explainFlag returns why a command lacks a flag that Docker has or that users expect, or nil.
func explainFlag(command *kong.Node, flag string) *failure.Failure {
	realName := guessedFlags[flag]
	if hasFlagNamed(command.Flags, realName) {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "unknown flag " + flag,
			Why:  "the flag has another name",
			Next: "use --" + realName,
		}
	}

	if refusal := draft.ExplainNixFlag(flag); refusal != nil && hasFlagNamed(command.Flags, "override-input") {
		return refusal
	}

	if format := formatFlags[flag]; format != "" && command.Name == "list" {
		return &failure.Failure{Code: failure.ExitUsage, What: "unknown flag " + flag, Next: "use -o " + advice.Word(format)}
	}

	if command.Parent != nil && command.Parent.Name == "volume" {
		return docker.ExplainFlag("volume "+command.Name, flag)
	}
	return docker.ExplainFlag(command.Name, flag)
}

// usageError converts a parse error of kong to a failure, with a pointer to --help instead of the
// full usage.
func usageError(root, command *kong.Node, err error) *failure.Failure {
	if match := unknownFlag.FindStringSubmatch(err.Error()); match != nil && command != nil {
		if f := explainFlag(command, match[1]); f != nil {
			return f
		}
	}
	if match := unexpectedArgument.FindStringSubmatch(err.Error()); match != nil {
		if f := explainWord(cmp.Or(command, root), match[1]); f != nil {
			return f
		}
	}

	f := failure.Usagef("%s", err.Error())
	f.Next = commandLineBefore(err) + " --help"

	isUpdate := command != nil && command.Name == "update"
	if isUpdate && strings.HasPrefix(f.What, "--restart:") {
		f.Next = "--restart sets the restart policy, and --now restarts the VM with the new spec"
	}
	return f
}

// selectedBefore returns the command that kong had selected before a parse error, or nil.
func selectedBefore(err error) *kong.Node {
	parseErr, ok := errors.AsType[*kong.ParseError](err)
	if !ok || parseErr.Context == nil {
		return nil
	}
	return parseErr.Context.Selected()
}

// commandLineBefore returns the commands that kong had read before a parse error, such as "blixard vm".
func commandLineBefore(err error) string {
	line := "blixard"
	parseErr, ok := errors.AsType[*kong.ParseError](err)
	if !ok || parseErr.Context == nil {
		return line
	}

	for _, element := range parseErr.Context.Path {
		if element.Command != nil {
			line += " " + element.Command.Name
		}
	}
	return line
}

var (
	unexpectedArgument = regexp.MustCompile(`^unexpected argument ([^\s,]+)`)
	unknownFlag        = regexp.MustCompile(`^unknown flag (-[\w-]+)`)
)
