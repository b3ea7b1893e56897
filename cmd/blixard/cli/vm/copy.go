package vm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/guest/archive"
)

// CopyCmd is 'blixard cp'.
type CopyCmd struct {
	From string `arg:"" help:"Source: PATH, VM:PATH, or - for a tar archive. DIR/. is the content of a directory." predictor:"file"`
	To   string `arg:"" help:"Destination: PATH, VM:PATH, or - for a tar archive." predictor:"file"`

	Archive    bool `short:"a" help:"Keep the owners of the files."`
	FollowLink bool `short:"L" help:"Copy the target of a source that is a symbolic link."`
	Quiet      bool `short:"q" help:"Show no progress."`
}

func (c *CopyCmd) Run(s *session.Session) error {
	fromVM, from := splitGuestPath(c.From)
	toVM, to := splitGuestPath(c.To)
	if (fromVM == "") == (toVM == "") || from == "" || to == "" {
		return failure.Usagef("want one local file and one file in a VM, such as ./site.conf web:/etc/site.conf")
	}
	s.Quiet = c.Quiet
	ctx := s.CommandContext() // the size of the files is not limited, so the time is not either
	if s.Flags.Timeout != nil {
		ctx = s.Context()
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if fromVM != "" {
		return adviseStart(s, fromVM, c.copyFromVM(ctx, s, fromVM, from, to))
	}
	return adviseStart(s, toVM, c.copyToVM(ctx, s, from, toVM, to))
}

// adviseStart explains the refusal of a copy if the VM has ended.
func adviseStart(s *session.Session, name string, err error) error {
	if connect.CodeOf(err) != connect.CodeFailedPrecondition {
		return err
	}
	vm, _ := s.GetVM(name)
	if !docker.HasEnded(vm) {
		return err
	}
	f := &failure.Failure{Code: failure.ExitConflict, What: "the VM " + name + " is not running",
		Why: "only the guest reads the files of a VM", Next: "start it with 'blixard start " + name + "'"}
	if len(vm.EffectiveSpec.GetVolumes()) > 0 {
		f.Next += ", or use its volumes with 'blixard run --rm --volumes-from " + name + " IMAGE COMMAND'"
	}
	return f
}

// splitGuestPath splits VM:PATH. The VM of a local path is empty.
func splitGuestPath(word string) (vm, path string) {
	name, path, found := strings.Cut(word, ":")
	if !found || name == "" || name[0] == '.' || strings.Contains(name, "/") {
		return "", word
	}
	return name, "/" + strings.TrimPrefix(path, "/")
}

func (c *CopyCmd) copyFromVM(ctx context.Context, s *session.Session, vm, from, to string) error {
	stream, err := s.API.Guest.CopyFromVM(ctx, &blixardv1.CopyFromVMRequest{Name: vm, Path: from, FollowLink: c.FollowLink})
	if err != nil {
		return err
	}
	r := &guestArchive{stream: stream, progress: s.NewProgress()}
	defer r.progress.Clear()
	if to == "-" {
		_, err = io.Copy(output.FilterEscapes(s.Out, output.ColorEscapes), r)
	} else {
		err = archive.Unpack(r, to, archive.Options{Top: archive.TopName(from), KeepOwners: c.Archive, LeftOut: func(what, name string) {
			r.progress.Clear()
			fmt.Fprintf(s.Err, "Warning: %s %.200q was not copied.\n", what, name)
		}})
	}
	if err != nil { // the text may have names that the guest chose
		return cmp.Or[error](stream.Err(), &failure.Failure{Code: failure.ExitError, What: "cannot copy to " + to, Why: output.OneLine(err.Error())})
	}
	return nil
}

// guestArchive reads the archive in the messages of CopyFromVM.
type guestArchive struct {
	stream   *connect.ServerStreamForClient[blixardv1.CopyFromVMResponse]
	progress *output.Progress
	rest     []byte
	total    uint64
}

func (a *guestArchive) Read(b []byte) (int, error) {
	for len(a.rest) == 0 {
		if !a.stream.Receive() {
			return 0, cmp.Or(a.stream.Err(), io.EOF)
		}
		a.rest = a.stream.Msg().GetData()
		a.total += uint64(len(a.rest))
		a.progress.Set("copied %s", output.Bytes(a.total))
	}
	n := copy(b, a.rest)
	a.rest = a.rest[n:]
	return n, nil
}

func (c *CopyCmd) copyToVM(ctx context.Context, s *session.Session, from, vm, to string) error {
	in := s.In
	if from != "-" {
		if _, err := os.Lstat(from); err != nil {
			return &failure.Failure{Code: failure.ExitUsage, What: "cannot read " + from, Why: errors.Unwrap(err).Error()}
		}
		r, w := io.Pipe()
		defer r.Close()
		go func() { w.CloseWithError(archive.Pack(w, from, c.FollowLink)) }()
		in = r
	}
	p := s.NewProgress()
	defer p.Clear()
	stream, err := s.API.Guest.CopyToVM(ctx)
	if err != nil {
		return err
	}
	next := &blixardv1.CopyToVMRequest{Part: &blixardv1.CopyToVMRequest_Header{
		Header: &blixardv1.CopyToVMHeader{Name: vm, Path: to, Directory: from == "-", KeepOwners: c.Archive}}}
	buf := make([]byte, 256<<10)
	for total := uint64(0); stream.Send(next) == nil; { // CloseAndReceive reports why Send failed
		n, err := io.ReadFull(in, buf)
		if err == io.EOF {
			break
		} else if err != nil && err != io.ErrUnexpectedEOF {
			return &failure.Failure{Code: failure.ExitError, What: "cannot read " + from, Why: err.Error()}
		}
		next.Part = &blixardv1.CopyToVMRequest_Data{Data: buf[:n]}
		total += uint64(n)
		p.Set("copied %s", output.Bytes(total))
	}
	_, err = stream.CloseAndReceive()
	return err
}
