package client

import (
	"context"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// maxProgramOutput is the number of bytes after which RunProgram drops the output of a stream.
const maxProgramOutput = 1 << 20

// ProgramResult is the end of a program in a guest, with about the first MiB of each stream. A guest can send anything.
type ProgramResult struct {
	Code int32
	// Stderr ends with the agent's message, if the program could not start.
	Stdout, Stderr string
}

// RunProgram runs a program in a guest without input, and waits for its end. An exit code is not an error.
func (c *Client) RunProgram(ctx context.Context, start *blixardv1.ExecVMStart) (ProgramResult, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := c.API.Guest.ExecVM(ctx)
	if err != nil {
		return ProgramResult{}, err
	}
	defer func() { _ = stream.CloseResponse() }()

	// If one of these fails, Receive returns the cause.
	_ = stream.Send(&blixardv1.ExecVMRequest{Part: &blixardv1.ExecVMRequest_Start{Start: start}})
	_ = stream.CloseRequest()

	var stdout, stderr []byte
	for {
		part, err := stream.Receive()
		if err != nil {
			return ProgramResult{}, err
		}
		if exit := part.GetExit(); exit != nil {
			return ProgramResult{Code: exit.ExitCode, Stdout: string(stdout), Stderr: string(stderr) + exit.Message}, nil
		}

		if len(stdout) < maxProgramOutput {
			stdout = append(stdout, part.GetStdout()...)
		}
		if len(stderr) < maxProgramOutput {
			stderr = append(stderr, part.GetStderr()...)
		}
	}
}
