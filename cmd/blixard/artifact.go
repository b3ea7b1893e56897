package main

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/vmm/runner"
	"github.com/blixard/blixard/vmm/storage/diskimage"
)

// Kernels, initrds and disks are uploaded before their VM is created, because the cluster never
// reads the client's disk. Each file is identified by its SHA-256 digest, so it is uploaded only
// once.

// resolveImages finds every artifact of a draft, uploading what the cluster lacks.
func (d *draft) resolveImages(ctx context.Context, c *client.Client, t *terminal) error {
	for _, r := range d.refs {
		a, err := r.findOrUpload(ctx, c, t)
		if err != nil {
			return err
		}
		r.setDigest(a.GetSpec().GetDigest(), a.GetSpec().GetSizeBytes())
	}
	return nil
}

// findOrUpload returns the image that r refers to. findOrUpload tries sha256:DIGEST, then a local
// file, then the name of an image in the cluster.
func (r ref) findOrUpload(ctx context.Context, c *client.Client, t *terminal) (*blixardv1.Image, error) {
	if digest, ok := strings.CutPrefix(r.text, "sha256:"); ok {
		a, err := findImage(ctx, c, digest)
		if a == nil && err == nil {
			err = &failure.Failure{Code: failure.ExitNotFound, What: fmt.Sprintf("%s: the cluster does not have the image %s", r.field, r.text),
				Next: "pass the file itself, or upload it with 'blixard image push FILE'"}
		}
		return a, err
	}
	path := r.localPath()
	f, packed, err := r.openLocal()
	if errors.Is(err, os.ErrNotExist) && !r.folder {
		if vmspec.ValidateImageName(r.text) != nil { // it can only be a path
			return nil, &failure.Failure{Code: failure.ExitNotFound, What: fmt.Sprintf("%s: no such file: %s", r.field, path), Next: "check the path"}
		}
		a, err := findImage(ctx, c, r.text)
		if err != nil {
			return nil, fmt.Errorf("%s: no such file: %s; and %w", r.field, path, err)
		}
		if a == nil {
			err = &failure.Failure{Code: failure.ExitNotFound, What: fmt.Sprintf("%s: %s does not exist", r.field, r.text),
				Why:  fmt.Sprintf("neither a file %s nor an image with that name exists", path),
				Next: "check the path; 'blixard image list' shows the images"}
		}
		return a, err
	}
	if err != nil {
		return nil, r.usageError("%v", err)
	}
	defer f.Close()
	if r.kernel {
		if err := checkKernel(f); err != nil {
			return nil, r.usageError("%v", err)
		}
	}
	if r.disk {
		head, err := headOf(f, diskimage.Head)
		if err == nil {
			_, err = diskimage.Recognise(head)
		}
		if err != nil {
			return nil, r.usageError("%v", err)
		}
	}
	a, there, err := uploadImage(ctx, c, t, f, "")
	if err != nil {
		return nil, fmt.Errorf("cannot upload %s: %w", path, err)
	}
	if packed != "" {
		if there {
			packed += "; the cluster has it already"
		}
		fmt.Fprintln(t.err, packed)
	}
	return a, nil
}

// findImage returns the image with a name or digest, or nil.
func findImage(ctx context.Context, c *client.Client, name string) (*blixardv1.Image, error) {
	r, err := c.API.Image.GetImage(ctx, &blixardv1.GetImageRequest{Name: name})
	switch {
	case connect.CodeOf(err) == connect.CodeNotFound:
		return nil, nil
	case err != nil:
		return nil, fmt.Errorf("the images of the cluster cannot be read: %w", err)
	}
	return r, nil
}

// uploadImage uploads a file unless the cluster already has its content, and names the image unless
// name is empty. The bool reports whether the content was there already.
func uploadImage(ctx context.Context, c *client.Client, t *terminal, f *os.File, name string) (*blixardv1.Image, bool, error) {
	p := t.newProgress()
	defer p.clearLine()
	st, err := f.Stat()
	if err != nil {
		return nil, false, err
	}
	if st.Mode().IsRegular() && st.Size() == 0 {
		return nil, false, &failure.Failure{Code: failure.ExitUsage, What: f.Name() + " is empty", Why: "the file has 0 bytes", Next: "create the file again, or use another one"}
	}
	r := &meter{r: f, total: st.Size(), p: p, what: "reading " + filepath.Base(f.Name())}
	h := sha256.New()
	size, err := io.Copy(h, r)
	if err != nil {
		return nil, false, err
	}
	header := &blixardv1.UploadImageHeader{Digest: hex.EncodeToString(h.Sum(nil)), SizeBytes: uint64(size), Name: name}
	a, err := findImage(ctx, c, header.Digest)
	there := len(a.GetStatus().GetNodes()) > 0
	switch {
	case err != nil || there && name == "" && a.GetStatus().GetUseCount() > 0:
		return a, there, err
	case there && name == "": // the header alone keeps an unused image for another hour
		if a, err = c.Upload(ctx, header, strings.NewReader("")); connect.CodeOf(err) != connect.CodeInvalidArgument {
			return a, true, err
		} // otherwise the image was just collected
	case there:
		r, err := c.API.Image.NameImage(ctx, &blixardv1.NameImageRequest{Uid: header.Digest, Name: name})
		if err != nil {
			return nil, true, err
		}
		return r, true, nil
	}
	a, err = c.Upload(ctx, header, &meter{r: f, total: size, p: p, what: "uploading " + filepath.Base(f.Name())})
	return a, false, err
}

func openRegular(path string) (*os.File, error) {
	st, err := os.Stat(path) // before the open, which a FIFO would block
	if err != nil {
		return nil, err
	}
	if !st.Mode().IsRegular() {
		return nil, fmt.Errorf("%s is not a regular file", path)
	}
	return os.Open(path)
}

// meter is a reader that shows its progress.
type meter struct {
	r                  io.ReadSeeker
	p                  *progress
	what               string
	total, done, shown int64
}

func (m *meter) Read(b []byte) (int, error) {
	n, err := m.r.Read(b)
	m.done += int64(n)
	if m.total > 8<<20 && m.done-m.shown >= m.total/100 {
		m.shown = m.done
		m.p.setLine("%s: %d%% of %s", m.what, min(100, 100*m.done/m.total), bytesText(uint64(m.total)))
	}
	return n, err
}

func (m *meter) Seek(offset int64, whence int) (int64, error) {
	at, err := m.r.Seek(offset, whence)
	m.done, m.shown = at, at
	return at, err
}

// checkKernel rejects a file that no hypervisor can boot, and does not change the file offset.
func checkKernel(f *os.File) error {
	head, err := headOf(f, runner.KernelHead)
	switch {
	case err != nil:
		return err
	case !runner.IsKernel(head):
		return errors.New("the file is not a Linux kernel: neither a bzImage (vmlinuz) nor an ELF file (vmlinux)")
	}
	return nil
}

// headOf returns up to most bytes from the start of a file.
func headOf(f *os.File, most int) ([]byte, error) {
	head := make([]byte, most)
	n, err := f.ReadAt(head, 0)
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return head[:n], err
}
