package main

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"strings"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// pieceOfFile is what goes in one call.
const pieceOfFile = 256 << 10

func (c *VMCopyCmd) Run(s *session) error {
	fromVM, from := guestFile(c.From)
	toVM, to := guestFile(c.To)
	switch {
	case (fromVM == "") == (toVM == ""):
		return failure.Usagef("want one local file and one file in a VM, such as ./site.conf web:/etc/site.conf")
	case !strings.HasPrefix(from, "/") && fromVM != "", !strings.HasPrefix(to, "/") && toVM != "":
		return failure.Usagef("a file in a VM needs an absolute path, such as %s:/etc/hosts", cmp.Or(fromVM, toVM))
	}
	if fromVM != "" {
		return s.copyOut(fromVM, from, to)
	}
	return s.copyIn(from, toVM, to)
}

// guestFile splits VM:/path; a word without a VM is a file of ours, and so is one
// that begins as a path does.
func guestFile(word string) (vm, file string) {
	name, file, found := strings.Cut(word, ":")
	if !found || name == "" || strings.ContainsAny(name, "/.") {
		return "", word
	}
	return name, file
}

// copyOut writes beside the file and renames: half a file never has its name.
func (s *session) copyOut(vm, from, to string) error {
	if info, err := os.Stat(to); err == nil && info.IsDir() {
		to = filepath.Join(to, path.Base(from))
	}
	f, err := createFile(to)
	if err != nil {
		return err
	}
	defer f.Close()
	p := s.progress()
	defer p.done()
	for at, end := uint64(0), false; !end; {
		r, err := s.Guest.ReadFile(s.ctx, connect.NewRequest(&logv1.ReadFileRequest{Name: vm, Path: from, Offset: at}))
		if err != nil {
			return err
		}
		if at == 0 {
			if err := f.Chmod(os.FileMode(r.Msg.GetMode()).Perm()); err != nil {
				return err
			}
		}
		if _, err := f.Write(r.Msg.GetData()); err != nil {
			return unwritable(to, err)
		}
		at += uint64(len(r.Msg.GetData()))
		end = r.Msg.GetEnd() || len(r.Msg.GetData()) == 0
		p.say("%s: %s", from, bytesText(at))
	}
	return f.finish()
}

func (s *session) copyIn(from, vm, to string) error {
	f, err := os.Open(from)
	if err != nil {
		return &failure.Failure{Code: failure.ExitUsage, What: "cannot read " + from, Why: err.Error()}
	}
	defer f.Close()
	info, err := f.Stat()
	if err == nil && info.IsDir() {
		return &failure.Failure{Code: failure.ExitUsage, What: from + " is a directory", Next: "copy a tar archive of it, and unpack that with 'blixard vm exec'"}
	}
	if err != nil {
		return err
	}
	if strings.HasSuffix(to, "/") {
		to += filepath.Base(from)
	}
	p := s.progress()
	defer p.done()
	buf := make([]byte, pieceOfFile)
	for at := uint64(0); ; {
		n, err := io.ReadFull(f, buf)
		if err != nil && err != io.EOF && err != io.ErrUnexpectedEOF {
			return fmt.Errorf("read %s: %w", from, err)
		}
		if n > 0 || at == 0 { // an empty file is made, too
			if _, err := s.Guest.WriteFile(s.ctx, connect.NewRequest(&logv1.WriteFileRequest{
				Name: vm, Path: to, Offset: at, Data: buf[:n], Mode: uint32(info.Mode().Perm())})); err != nil {
				return err
			}
		}
		at += uint64(n)
		p.say("%s: %s of %s", from, bytesText(at), bytesText(uint64(info.Size())))
		if err != nil {
			return nil
		}
	}
}
