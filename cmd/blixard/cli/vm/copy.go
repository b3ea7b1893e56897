package vm

import (
	"context"
	"errors"
	"io"
	"os"
	"slices"
	"strings"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/sheetfile"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/guest/archive"
	"github.com/blixard/blixard/vmm/oci"
)

// CopyCmd is 'blixard cp'.
type CopyCmd struct {
	From string `arg:"" help:"Source: PATH, VM:PATH, or - for a tar archive. VM may be the name of a service. DIR/. is the content of a directory." predictor:"file"`
	To   string `arg:"" help:"Destination: PATH, VM:PATH, or - for a tar archive." predictor:"file"`

	Archive    bool `short:"a" help:"Keep the owners of the files."`
	FollowLink bool `short:"L" help:"Copy the target of a source that is a symbolic link."`
	Quiet      bool `short:"q" help:"Show no progress."`
}

func (c *CopyCmd) Run(cli *cmdclient.Client) error {
	fromVM, from := splitGuestPath(c.From)
	toVM, to := splitGuestPath(c.To)
	hasOneVM := (fromVM == "") != (toVM == "")
	hasBothPaths := from != "" && to != ""
	if !hasOneVM || !hasBothPaths {
		return failure.Usagef("want one local file and one file in a VM, such as ./site.conf web:/etc/site.conf")
	}

	cli.Quiet = c.Quiet
	ctx := cli.CommandContext() // the size of the files is not limited, so the time is not either
	if cli.Flags.Timeout != nil {
		ctx = cli.Context()
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	if fromVM != "" {
		return adviseStart(cli, fromVM, c.copyFromVM(ctx, cli, fromVM, from, to))
	}
	return adviseStart(cli, toVM, c.copyToVM(ctx, cli, from, toVM, to))
}

// adviseStart explains the refusal of a copy if the VM has ended.
func adviseStart(cli *cmdclient.Client, name string, err error) error {
	if connect.CodeOf(err) != connect.CodeFailedPrecondition {
		return err
	}
	vm, _ := cli.GetVM(name) // without the VM, the refusal stands
	if !docker.HasEnded(vm) {
		return err
	}

	next := "start it with 'blixard start " + name + "'"
	if len(vm.EffectiveSpec.GetVolumes()) > 0 {
		next += ", or use its volumes with 'blixard run --rm --volumes-from " + name + " IMAGE COMMAND'"
	}
	return &failure.Failure{
		Code: failure.ExitConflict,
		What: "the VM " + name + " is not running",
		Why:  "only the guest reads the files of a VM",
		Next: next,
	}
}

// splitGuestPath splits VM:PATH. The VM of a local path is empty.
func splitGuestPath(word string) (vm, path string) {
	name, path, found := strings.Cut(word, ":")
	if !found || name == "" {
		return "", word
	}

	// As in Docker, a local path with a colon must begin with a dot or a slash. The name of a container also has a slash.
	if strings.HasPrefix(name, ".") || strings.HasPrefix(name, "/") {
		return "", word
	}
	return name, "/" + strings.TrimPrefix(path, "/")
}

func (c *CopyCmd) copyFromVM(ctx context.Context, cli *cmdclient.Client, vm, from, to string) error {
	stream, err := cli.API.Guest.CopyFromVM(ctx, &blixardv1.CopyFromVMRequest{Name: vm, Path: from, FollowLink: c.FollowLink})
	if err != nil {
		return err
	}
	in := &guestArchive{stream: stream, progress: cli.NewProgress()}
	defer in.progress.Clear()

	omissions := cli.NewOmissions()
	if to == "-" {
		_, err = io.Copy(output.FilterEscapes(cli.Out, output.ColorEscapes), in)
	} else {
		warn := func(what, name string) {
			in.progress.Clear()
			omissions.Add(what, name)
		}
		err = archive.Unpack(in, to, archive.Options{Top: archive.TopName(from), KeepOwners: c.Archive, LeftOut: warn})
	}
	if err == nil {
		_, err = io.Copy(io.Discard, in) // the guest reports its omissions after the end of the archive
	}
	if err == nil {
		advice := "a tar archive keeps all but sockets: use - as the destination"
		if omissions.IsEmpty() {
			advice = output.SocketAdvice
		}
		in.progress.Clear()
		omissions.AddList(in.leftOut)
		return omissions.Err(advice)
	}

	if streamErr := stream.Err(); streamErr != nil {
		return streamErr
	}
	why := output.OneLine(err.Error()) // the text may have names that the guest chose
	return &failure.Failure{Code: failure.ExitError, What: "cannot copy to " + to, Why: why}
}

// guestArchive reads the archive in the messages of CopyFromVM.
type guestArchive struct {
	stream   *connect.ServerStreamForClient[blixardv1.CopyFromVMResponse]
	progress *output.Progress
	rest     []byte
	total    uint64
	leftOut  []string
}

func (a *guestArchive) Read(b []byte) (int, error) {
	for len(a.rest) == 0 {
		if !a.stream.Receive() {
			if err := a.stream.Err(); err != nil {
				return 0, err
			}
			return 0, io.EOF
		}
		a.rest = a.stream.Msg().GetData()
		a.leftOut = append(a.leftOut, a.stream.Msg().GetLeftOut()...)
		a.total += uint64(len(a.rest))
		a.progress.Set("copied %s", output.Bytes(a.total))
	}

	n := copy(b, a.rest)
	a.rest = a.rest[n:]
	return n, nil
}

// openSource returns the archive of a local path, or the one on standard input. sockets is complete at the archive's end.
func (c *CopyCmd) openSource(cli *cmdclient.Client, from string, sockets *archive.Omissions) (io.ReadCloser, error) {
	if from == "-" {
		return oci.Decompress(cli.In)
	}
	if _, err := os.Lstat(from); err != nil {
		return nil, errors.Unwrap(err) // without the path
	}
	return archive.Pipe(func(w io.Writer) error { return archive.Pack(w, from, c.FollowLink, sockets.Add) }), nil
}

func (c *CopyCmd) copyToVM(ctx context.Context, cli *cmdclient.Client, from, vm, to string) error {
	if from != "-" {
		if err := sheetfile.Refuse(from, "the VM "+vm); err != nil {
			return err
		}
	}

	var sockets archive.Omissions
	in, err := c.openSource(cli, from, &sockets)
	if err != nil {
		return &failure.Failure{Code: failure.ExitUsage, What: "cannot read " + from, Why: err.Error()}
	}
	defer in.Close()

	progress := cli.NewProgress()
	defer progress.Clear()
	stream, err := cli.API.Guest.CopyToVM(ctx)
	if err != nil {
		return err
	}

	// The first message has the header, and the others have data.
	header := &blixardv1.CopyToVMHeader{Name: vm, Path: to, Directory: from == "-", KeepOwners: c.Archive}
	next := &blixardv1.CopyToVMRequest{Part: &blixardv1.CopyToVMRequest_Header{Header: header}}
	buf := make([]byte, 256<<10)
	var total uint64
	var leftOutHere []string
	for {
		if err := stream.Send(next); err != nil {
			break // CloseAndReceive returns the cause
		}

		n, err := archive.FillBuffer(in, buf)
		if err == io.EOF {
			leftOutHere = sockets.List()
		}
		if n == 0 && err == io.EOF {
			break
		}
		if err != nil && err != io.EOF {
			return &failure.Failure{Code: failure.ExitError, What: "cannot read " + from, Why: err.Error()}
		}
		next.Part = &blixardv1.CopyToVMRequest_Data{Data: buf[:n]}

		total += uint64(n)
		progress.Set("copied %s", output.Bytes(total))
	}

	resp, err := stream.CloseAndReceive()
	if err != nil {
		return err
	}

	progress.Clear()
	omissions := cli.NewOmissions()
	omissions.AddList(slices.Concat(leftOutHere, resp.LeftOut))
	if len(resp.LeftOut) == 0 {
		return omissions.Err(output.SocketAdvice)
	}
	return omissions.Err("a volume of the VM stores user attributes; to keep ACLs, copy a directory, or an archive that has extended attributes")
}
