package cmdclient

import (
	"context"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
)

// A NodeFinder returns the address of the node of this machine, and starts the node if the demand allows that.
type NodeFinder func(context.Context, *output.Terminal, Demand) (address string, err error)

// StartPolicy determines when a command starts the node of this machine.
type StartPolicy int

const (
	// StartUnlessDown starts an existing node, as after a reboot, but not after 'blixard node stop'.
	StartUnlessDown StartPolicy = iota
	// StartIfExists also starts the node after 'blixard node stop'.
	StartIfExists
	// StartAlways also creates the node.
	StartAlways
)

// Demand describes what a command requires of the node of this machine.
type Demand struct {
	Policy StartPolicy
	// NoInit is true if the command itself creates or joins a cluster.
	NoInit bool
	// Allow and AllowInputs are the flags of serve that such a command was given.
	Allow, AllowInputs []string
}

// HasFlags reports whether the command was given flags of serve.
func (d Demand) HasFlags() bool { return len(d.Allow)+len(d.AllowInputs) > 0 }

// Flags returns the flags of serve that the command was given.
func (d Demand) Flags() (flags []string) {
	for _, kind := range d.Allow {
		flags = append(flags, "--allow="+kind)
	}
	for _, input := range d.AllowInputs {
		flags = append(flags, "--allow-input="+input)
	}
	return flags
}

// AlreadyRunningError returns the error for flags of serve that a running node can't get.
func (d Demand) AlreadyRunningError() error {
	flags := advice.Command(d.Flags()).String()
	return &failure.Failure{
		Code: failure.ExitConflict,
		What: flags + " can't be applied",
		Why:  "the node is already running",
		Next: "run 'blixard node stop' and repeat the command, or move " + flags + " to the node's 'blixard serve'",
	}
}
