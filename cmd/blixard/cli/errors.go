package cli

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/guest/abi"
)

// printError prints the error of a command, which may be nil, and returns the exit code.
func printError(t *output.Terminal, command *kong.Node, err error, requestID string) int {
	code := t.PrintError(err, requestID)
	if command == nil || err == nil || errors.As(err, new(failure.ProgramExit)) {
		return code
	}
	_, runsProgram := command.Target.Addr().Interface().(programRunner)
	isDocker := command.Tag.Has("docker")
	switch {
	case (isDocker || command.Name == "run") && errors.As(err, new(docker.Misuse)):
		return failure.ExitError
	case isDocker && command.Name == "exec" && code == abi.ExitNotFound: // 'vm exec' distinguishes the two
		return abi.ExitNotExecutable
	case runsProgram && code > failure.ExitNotRun && code != failure.ExitInterrupted: // of a program that did not start
		return code
	case isDocker && slices.Contains([]int{failure.ExitNotFound, failure.ExitConflict, failure.ExitPartial}, code):
		return failure.ExitError
	case runsProgram:
		return failure.ExitNotRun
	case isDocker && (code == failure.ExitUsage || code >= failure.ExitNotRun && code != failure.ExitInterrupted):
		return failure.ExitError
	}
	return code
}

// printUsageError prints an error of the parser, and returns the exit code.
func printUsageError(t *output.Terminal, command *kong.Node, f *failure.Failure) int {
	if strings.HasPrefix(f.What, `expected "<`) || strings.HasPrefix(f.What, "unexpected argument") {
		return printError(t, command, docker.Misuse{Failure: f}, "")
	}
	code := printError(t, command, f, "")
	if command != nil && command.Tag.Has("docker") && strings.Contains(f.What, "--") {
		return failure.ExitNotRun // for a wrong flag
	}
	return code
}

// adviseStale recommends --stale if a command that has this flag failed without a quorum.
func adviseStale(command *kong.Node, err error) error {
	if err == nil || !slices.ContainsFunc(command.Flags, func(f *kong.Flag) bool { return f.Name == "stale" }) {
		return err
	}
	f := *failure.AsFailure(err)
	if f.Code != failure.ExitNoQuorum {
		return err
	}
	f.Next += "; --stale shows the state of one server, which may be old"
	return &f
}

// adviseForce recommends -f for the question of a command that has this flag of Docker.
func adviseForce(command *kong.Node, err error) error {
	f, ok := errors.AsType[*failure.Failure](err)
	if ok && f.Next == output.SkipQuestion && command.Name == "prune" && slices.ContainsFunc(command.Flags, func(f *kong.Flag) bool { return f.Short == 'f' }) {
		f.Next = "-f skips the question"
	}
	return err
}

// guessedFlags has the real names of flags that users expect.
var guessedFlags = map[string]string{"--restart": "now", "--port": "publish", "--ports": "publish", "--vcpus": "cpus"}

// explainFlag returns why a command lacks a flag that Docker has or that users expect, or nil.
func explainFlag(command *kong.Node, flag string) *failure.Failure {
	realName := guessedFlags[flag]
	if slices.ContainsFunc(command.Flags, func(f *kong.Flag) bool { return f.Name == realName }) {
		return &failure.Failure{Code: failure.ExitUsage, What: "unknown flag " + flag, Why: "the flag has another name", Next: fmt.Sprint("use --", realName)}
	}

	if command.Parent != nil && command.Parent.Name == "volume" {
		return docker.ExplainFlag("volume "+command.Name, flag)
	}
	return docker.ExplainFlag(command.Name, flag)
}

// usageError converts a parse error of kong to a failure, with a pointer to --help instead of the
// full usage.
func usageError(args []string, command *kong.Node, err error) *failure.Failure {
	if m := unknownFlag.FindStringSubmatch(err.Error()); m != nil && command != nil {
		if f := explainFlag(command, m[1]); f != nil {
			return f
		}
	}
	if m := unexpectedArgument.FindStringSubmatch(err.Error()); m != nil && command != nil {
		if f := docker.ExplainSubcommand(command.Name, m[1]); f != nil {
			return f
		}
	}
	if f := docker.ExplainCommand(args); f != nil {
		return f
	}
	f := failure.Usagef("%s", err.Error())
	path := []string{"blixard"}
	var p *kong.ParseError
	if errors.As(err, &p) && p.Context != nil {
		for _, n := range p.Context.Path {
			if n.Command != nil {
				path = append(path, n.Command.Name)
			}
		}
	}
	f.Next = strings.Join(path, " ") + " --help"

	isUpdate := command != nil && command.Name == "update"
	if isUpdate && strings.HasPrefix(f.What, "--restart:") {
		f.Next = "--restart sets the restart policy, and --now restarts the VM with the new spec"
	}
	return f
}

var (
	unexpectedArgument = regexp.MustCompile(`^unexpected argument ([\w-]+)`)
	unknownFlag        = regexp.MustCompile(`^unknown flag (-[\w-]+)`)
)
