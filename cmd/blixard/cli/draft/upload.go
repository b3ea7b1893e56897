package draft

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"strings"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/guest/abi"
	"github.com/blixard/blixard/vmm/storage/diskimage"
)

// Kernels, initrds and disks are uploaded before their VM is created, because the cluster never
// reads the client's disk. Each file is identified by its SHA-256 digest, so it is uploaded only
// once.

// ResolveImages finds every artifact of a draft, uploading what the cluster lacks.
func (d *VM) ResolveImages(s *session.Session) error { return d.resolveImages(s, true) }

// DigestImages is ResolveImages without the uploads.
func (d *VM) DigestImages(s *session.Session) error { return d.resolveImages(s, false) }

func (d *VM) resolveImages(s *session.Session, upload bool) error {
	for _, r := range d.refs() {
		a, err := r.findOrUpload(s, upload)
		if err != nil {
			return err
		}
		r.Target.Digest, r.Target.SizeBytes = a.GetSpec().GetDigest(), a.GetSpec().GetSizeBytes()
	}
	return nil
}

// findOrUpload returns the image that r refers to. findOrUpload tries sha256:DIGEST, then a local
// file, then the name of an image in the cluster.
func (r ref) findOrUpload(s *session.Session, upload bool) (*blixardv1.Image, error) {
	if digest, ok := strings.CutPrefix(r.Text, "sha256:"); ok {
		a, err := findImage(s, digest)
		if a == nil && err == nil {
			err = &failure.Failure{Code: failure.ExitNotFound, What: fmt.Sprintf("%s: the cluster does not have the image %s", r.Position, r.Text),
				Next: "pass the file itself, or upload it with 'blixard image push FILE'"}
		}
		return a, err
	}
	path := r.localPath()
	f, packed, err := r.openLocal()
	if errors.Is(err, os.ErrNotExist) && r.Field != packedFlake {
		if vmspec.ValidateImageName(r.Text) != nil { // it can only be a path
			return nil, &failure.Failure{Code: failure.ExitNotFound, What: fmt.Sprintf("%s: no such file: %s", r.Position, path), Next: "check the path"}
		}
		a, err := findImage(s, r.Text)
		if err != nil {
			return nil, fmt.Errorf("%s: no such file: %s; and %w", r.Position, path, err)
		}
		if a == nil {
			err = &failure.Failure{Code: failure.ExitNotFound, What: fmt.Sprintf("%s: %s does not exist", r.Position, r.Text),
				Why:  fmt.Sprintf("neither a file %s nor an image with that name exists", path),
				Next: "check the path; 'blixard image list' shows the images"}
		}
		return a, err
	}
	if err != nil {
		return nil, r.usageError("%v", err)
	}
	defer f.Close()
	if r.Field == Kernel {
		if err := checkKernel(f); err != nil {
			return nil, r.usageError("%v", err)
		}
	}
	if r.Field == DiskSource {
		head, err := headOf(f, diskimage.Head)
		if err == nil {
			_, err = diskimage.Recognise(head)
		}
		if err != nil {
			return nil, r.usageError("%v", err)
		}
	}
	if planned := r.Target.Digest; !upload || planned != "" {
		h := sha256.New()
		size, err := io.Copy(h, io.NewSectionReader(f, 0, math.MaxInt64))
		digest := hex.EncodeToString(h.Sum(nil))
		if err != nil || !upload {
			return &blixardv1.Image{Spec: &blixardv1.ImageSpec{Digest: digest, SizeBytes: uint64(size)}}, err
		}
		if digest != planned {
			return nil, &failure.Failure{Code: failure.ExitConflict, What: path + " has changed during the command", Next: "repeat the command"}
		}
	}
	a, there, err := UploadImage(s, f, "")
	if err != nil {
		return nil, fmt.Errorf("cannot upload %s: %w", path, err)
	}
	if packed != "" {
		if there {
			packed += "; the cluster has it already"
		}
		fmt.Fprintln(s.Err, packed)
	}
	return a, nil
}

// findImage returns the image with a name or digest, or nil.
func findImage(s *session.Session, name string) (*blixardv1.Image, error) {
	r, err := s.API.Image.GetImage(s.Context(), &blixardv1.GetImageRequest{Name: name})
	switch {
	case connect.CodeOf(err) == connect.CodeNotFound:
		return nil, nil
	case err != nil:
		return nil, fmt.Errorf("the images of the cluster cannot be read: %w", err)
	}
	return r, nil
}

// UploadImage uploads a file unless the cluster already has its content, and names the image unless
// name is empty. The bool reports whether the content was there already.
func UploadImage(s *session.Session, f *os.File, name string) (*blixardv1.Image, bool, error) {
	p := s.NewProgress()
	defer p.Clear()
	st, err := f.Stat()
	if err != nil {
		return nil, false, err
	}
	if st.Mode().IsRegular() && st.Size() == 0 {
		return nil, false, &failure.Failure{Code: failure.ExitUsage, What: f.Name() + " is empty", Why: "the file has 0 bytes",
			Next: "create the file again, or use another one"}
	}
	r := &meter{r: f, total: st.Size(), p: p, what: "reading " + filepath.Base(f.Name())}
	h := sha256.New()
	size, err := io.Copy(h, r)
	if err != nil {
		return nil, false, err
	}
	header := &blixardv1.UploadImageHeader{Digest: hex.EncodeToString(h.Sum(nil)), SizeBytes: uint64(size), Name: name}
	a, err := findImage(s, header.Digest)
	there := len(a.GetStatus().GetNodes()) > 0
	switch {
	case err != nil || there && name == "" && a.GetStatus().GetUseCount() > 0:
		return a, there, err
	case there && name == "": // the header alone keeps an unused image for another hour
		if a, err = s.Upload(s.Context(), header, strings.NewReader("")); connect.CodeOf(err) != connect.CodeInvalidArgument {
			return a, true, err
		} // otherwise the image was just collected
	case there:
		r, err := s.API.Image.NameImage(s.Context(), &blixardv1.NameImageRequest{Uid: header.Digest, Name: name})
		if err != nil {
			return nil, true, err
		}
		return r, true, nil
	}
	a, err = s.Upload(s.Context(), header, &meter{r: f, total: size, p: p, what: "uploading " + filepath.Base(f.Name())})
	return a, false, err
}

// OpenRegular opens a file, unless it is a directory, a device or a FIFO.
func OpenRegular(path string) (*os.File, error) {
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
	p                  *output.Progress
	what               string
	total, done, shown int64
}

func (m *meter) Read(b []byte) (int, error) {
	n, err := m.r.Read(b)
	m.done += int64(n)
	if m.total > 8<<20 && m.done-m.shown >= m.total/100 {
		m.shown = m.done
		m.p.Set("%s: %d%% of %s", m.what, min(100, 100*m.done/m.total), output.Bytes(uint64(m.total)))
	}
	return n, err
}

func (m *meter) Seek(offset int64, whence int) (int64, error) {
	at, err := m.r.Seek(offset, whence)
	m.done = at
	m.shown = at
	return at, err
}

// checkKernel rejects a file that no hypervisor can boot, and does not change the file offset.
func checkKernel(f *os.File) error {
	head, err := headOf(f, abi.KernelHead)
	switch {
	case err != nil:
		return err
	case !abi.IsKernel(head):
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
