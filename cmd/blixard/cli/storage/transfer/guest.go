// Package transfer copies the files of a volume from and to the user's machine, and checks its file system.
//
//	Source ── tar ──► temporary VM with the volume ── tar ──► Target
//
// A host never mounts the file system of a guest, so a temporary VM mounts the volume. Its image is empty, or has
// e2fsck for a check. Its program is Blixard's agent. That program ends with its client, and the cluster then deletes the VM.
//
// Each archive passes an archive.Relay, which writes the end mark only if all went well. A receiver keeps nothing of an
// archive without that mark.
package transfer

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/vm"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/chunk"
	"github.com/blixard/blixard/vmm/guest/abi"
	"github.com/blixard/blixard/vmm/oci"
)

// Import gives a volume the files of a source. The volume must be empty, unless replace is set. After an error, it has
// its old files, or all new ones if only the confirmation was lost. What the volume can't store is added to omissions.
func Import(cli *cmdclient.Client, volume string, from *Source, replace bool, omissions *output.Omissions) error {
	action := abi.FillVolume
	if replace {
		action = abi.ReplaceVolume
	}

	return withAgent(cli, volume, action, func(ctx context.Context, a *agent) error {
		a.warnings = omissions
		meter := &meter{progress: cli.NewProgress()}
		defer meter.clear()

		// The guest may fail at any time, also while the source delivers nothing.
		sourceErr := make(chan error, 1)
		go func() {
			input := bufio.NewWriterSize(io.MultiWriter(chunk.Writer(a.sendInput), meter), chunk.Size)
			if err := from.pack(ctx, input); err != nil && !a.isDisconnected {
				sourceErr <- err
			}
			_ = input.Flush() // awaitExit reports the errors of the stream
			_ = a.stream.CloseRequest()
		}()

		guestErr := a.awaitExit()
		if len(sourceErr) > 0 {
			return explain("cannot read "+from.name, <-sourceErr)
		}
		if guestErr != nil {
			return guestErr
		}

		meter.clear()
		omissions.AddList(from.sockets.List())
		return nil
	})
}

// Export copies the files of a volume to a target, and does not change the volume. sockets describes those that it has left out.
func Export(cli *cmdclient.Client, volume string, to Target) (sockets []string, err error) {
	err = withAgent(cli, volume, abi.HoldVolume, func(ctx context.Context, a *agent) error {
		stream, err := cli.API.Guest.CopyFromVM(ctx, &blixardv1.CopyFromVMRequest{Name: a.vm.Name, Uid: a.vm.Uid, Path: abi.VolumeDir + "/."})
		if err != nil {
			return err
		}
		files := chunk.NewReader(func() ([]byte, error) {
			message, err := chunk.Receive(stream)
			sockets = append(sockets, message.GetLeftOut()...)
			return message.GetData(), err
		})

		meter := &meter{progress: cli.NewProgress()}
		defer meter.clear()
		return explain("cannot export the volume "+volume, to(ctx, io.TeeReader(files, meter)))
	})
	if err != nil {
		return nil, err
	}
	return sockets, nil
}

// explain returns nil for nil, and otherwise a failure. The text of err may have names that a guest has chosen.
func explain(what string, err error) error {
	if err == nil || errors.As(err, new(*failure.Failure)) || errors.Is(err, context.Canceled) {
		return err
	}
	return &failure.Failure{Code: failure.ExitError, What: what, Why: output.OneLine(err.Error())}
}

// agent is the program of a temporary VM.
type agent struct {
	vm       *blixardv1.VM
	volume   string
	stream   *connect.BidiStreamForClientSimple[blixardv1.ExecVMRequest, blixardv1.ExecVMResponse]
	warnings io.Writer
	// isDisconnected is set after an error of sendInput, and belongs to the goroutine that sends.
	isDisconnected bool
}

// withAgent calls use while the agent of a temporary VM carries out an action. Only an explicit --timeout limits use.
func withAgent(cli *cmdclient.Client, volume, action string, use func(context.Context, *agent) error) error {
	resume := cli.SuspendTimeout()
	imported, err := draft.ImportImage(cli, &blixardv1.ImportImageHeader{}, bytes.NewReader(oci.EmptyArchive()), 0)
	resume()
	if err != nil {
		return err
	}
	return withSpec(cli, volume, specFor(imported.Images[0], volume, action), use)
}

// withSpec is withAgent for a VM with a spec.
func withSpec(cli *cmdclient.Client, volume string, spec *blixardv1.VMSpec, use func(context.Context, *agent) error) error {
	return vm.WithTemporary(cli, "transfer-", spec, func(temporary *blixardv1.VM) error {
		resume := cli.SuspendTimeout()
		defer resume()
		ctx, cancel := context.WithCancel(cli.Context())
		defer cancel()

		stream, err := cli.API.Guest.ExecVM(ctx)
		if err != nil {
			return err
		}
		a := &agent{vm: temporary, volume: volume, stream: stream, warnings: output.FilterEscapes(cli.Err, output.ColorEscapes)}
		if err := a.attach(ctx); err != nil {
			return err
		}
		return use(ctx, a)
	})
}

func specFor(image *blixardv1.Image, volume, action string) *blixardv1.VMSpec {
	return &blixardv1.VMSpec{
		Source: &blixardv1.VMSpec_Image{Image: &blixardv1.ContainerImage{
			Reference:  "sha256:" + image.Uid,
			Entrypoint: []string{abi.AgentPath, action},
			SizeBytes:  32 << 20,
		}},
		Volumes: []*blixardv1.VolumeMount{{
			Volume:     volume,
			Disk:       "volume",
			MountPoint: abi.VolumeDir,
			ReadOnly:   action == abi.HoldVolume,
			NoCopy:     true,
		}},
		Interfaces:     []*blixardv1.Interface{{Kind: &blixardv1.Interface_Network{Network: "none"}}},
		RestartPolicy:  blixardv1.RestartPolicy_RESTART_POLICY_NEVER,
		DeleteAfterEnd: true,
	}
}

// attach returns when the guest has mounted the volume, and the program runs.
func (a *agent) attach(ctx context.Context) error {
	start := &blixardv1.ExecVMStart{Name: a.vm.Name, Uid: a.vm.Uid, Attach: true}
	_ = a.stream.Send(&blixardv1.ExecVMRequest{Part: &blixardv1.ExecVMRequest_Start{Start: start}}) // Receive returns the cause

	// HTTP/2 does not notice the context while it waits for input.
	context.AfterFunc(ctx, func() { _ = a.stream.CloseResponse() })

	first, err := a.stream.Receive()
	if err != nil || first.GetStarted() {
		return err
	}
	return &failure.Failure{
		Code: failure.ExitError,
		What: "cannot mount the volume " + a.volume,
		Why:  output.OneLine(first.GetExit().GetMessage()),
		Next: advice.Join(cmdclient.AdviseOnDisk(a.vm, first.GetExit()),
			"if the volume has partitions or another file system than ext4, use 'blixard cp' with its VM"),
	}
}

func (a *agent) sendInput(data []byte) error {
	err := a.stream.Send(&blixardv1.ExecVMRequest{Part: &blixardv1.ExecVMRequest_Stdin{Stdin: data}})
	a.isDisconnected = err != nil
	return err
}

// awaitExit returns the result of an import.
func (a *agent) awaitExit() error {
	code, reason, err := a.awaitResult()
	if err != nil {
		return err
	}
	return a.explainExit(code, reason)
}

// awaitResult returns the exit code of the program, and the beginning of its standard error.
func (a *agent) awaitResult() (code int32, reason string, _ error) {
	for {
		message, err := a.stream.Receive()
		if err != nil {
			return 0, "", err
		}
		_, _ = a.warnings.Write(message.GetStdout())
		reason = fmt.Sprintf("%.500s", reason+string(message.GetStderr()))
		if exit := message.GetExit(); exit != nil {
			return exit.ExitCode, output.OneLine(strings.TrimSpace(reason)), nil
		}
	}
}

func (a *agent) explainExit(code int32, reason string) error {
	if code == 0 {
		return nil
	}

	f := &failure.Failure{
		Code: failure.ExitError,
		What: "cannot import into the volume " + a.volume,
		Why:  cmp.Or(reason, fmt.Sprint("the guest's agent has ended with the code ", code)),
	}
	switch code {
	case abi.ExitVolumeNotEmpty:
		f.Code = failure.ExitConflict
		f.Next = "choose another name; or save them with 'blixard volume export " + a.volume + " DIR', and add --replace to delete them"
	case abi.ExitVolumeFull:
		f.Why = "the volume is too small for its old and its new files together"
		f.Next = "add a larger --size"
	}
	return f
}

// meter is a writer that shows how much it has received.
type meter struct {
	mu       sync.Mutex // the source of a failed transfer may still write
	progress *output.Progress
	bytes    uint64
	shownAt  time.Time
}

func (m *meter) Write(data []byte) (int, error) {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.bytes += uint64(len(data))
	if time.Since(m.shownAt) > 100*time.Millisecond {
		m.shownAt = time.Now()
		m.progress.Set("copied %s", output.Bytes(m.bytes))
	}
	return len(data), nil
}

// clear removes the line permanently.
func (m *meter) clear() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.progress.Clear()
	m.progress = &output.Progress{}
}
