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

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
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
func (d *VM) ResolveImages(cli *cmdclient.Client) error {
	if err := d.resolveImages(cli, ref.upload); err != nil {
		return err
	}
	for _, upload := range d.uploads {
		d.recordSource(upload)
	}
	return nil
}

// DigestImages is ResolveImages without the uploads.
func (d *VM) DigestImages(cli *cmdclient.Client) error { return d.resolveImages(cli, ref.digestOnly) }

// localResolver returns the image for the local file of a reference. summary is the result of openLocal.
type localResolver func(r ref, cli *cmdclient.Client, f *os.File, summary string) (*blixardv1.Image, error)

func (d *VM) resolveImages(cli *cmdclient.Client, resolveLocal localResolver) error {
	for _, r := range d.refs() {
		image, err := r.resolve(cli, resolveLocal)
		if err != nil {
			return err
		}
		r.Target.Digest = image.GetSpec().GetDigest()
		r.Target.SizeBytes = image.GetSpec().GetSizeBytes()
	}
	return nil
}

// resolve returns the image that r refers to. resolve tries sha256:DIGEST, then a local file, then
// the name of an image in the cluster.
func (r ref) resolve(cli *cmdclient.Client, resolveLocal localResolver) (*blixardv1.Image, error) {
	if digest, ok := strings.CutPrefix(r.Text, "sha256:"); ok {
		return r.findByDigest(cli, digest)
	}

	f, summary, err := r.openLocal()
	if errors.Is(err, os.ErrNotExist) {
		return r.findByName(cli)
	}
	if refusal, ok := errors.AsType[*failure.Failure](err); ok {
		return nil, refusal
	}
	if err != nil {
		return nil, r.usageError("%v", err)
	}
	defer f.Close()

	if err := r.checkFormat(f); err != nil {
		return nil, r.usageError("%v", err)
	}
	return resolveLocal(r, cli, f, summary)
}

func (r ref) findByDigest(cli *cmdclient.Client, digest string) (*blixardv1.Image, error) {
	image, err := findImage(cli, digest)
	if err != nil {
		return nil, err
	}
	if image == nil {
		return nil, &failure.Failure{
			Code: failure.ExitNotFound,
			What: fmt.Sprintf("%s: the cluster does not have the image %s", r.Position, r.Text),
			Next: "pass the file itself, or upload it with 'blixard image upload FILE'",
		}
	}
	return image, nil
}

// minDigestPrefix is the length of an id in 'blixard images'.
const minDigestPrefix = 12

// findByName returns the image of the cluster for a reference that is not a local file.
func (r ref) findByName(cli *cmdclient.Client) (*blixardv1.Image, error) {
	path := r.localPath()
	if vmspec.ValidateImageName(r.Text) != nil { // it can only be a path
		return nil, &failure.Failure{
			Code: failure.ExitNotFound,
			What: fmt.Sprintf("%s: no such file: %s", r.Position, path),
			Next: "check the path",
		}
	}

	image, err := findImage(cli, r.Text)
	if err != nil {
		return nil, fmt.Errorf("%s: no such file: %s; and %w", r.Position, path, err)
	}

	// The cluster also finds a container image by its tag, which any editor can choose.
	isMeant := image.GetName() == r.Text || (len(r.Text) >= minDigestPrefix && strings.HasPrefix(image.GetUid(), r.Text))
	if image == nil || !isMeant {
		return nil, &failure.Failure{
			Code: failure.ExitNotFound,
			What: fmt.Sprintf("%s: %s does not exist", r.Position, r.Text),
			Why:  fmt.Sprintf("neither a file %s nor an image with that name exists", path),
			Next: "check the path; 'blixard image list -a' shows the images",
		}
	}
	return image, nil
}

// digestOnly is the localResolver that returns only the digest and the size.
func (ref) digestOnly(_ *cmdclient.Client, f *os.File, _ string) (*blixardv1.Image, error) {
	digest, size, err := digestOf(wholeFile(f))
	if err != nil {
		return nil, err
	}
	return &blixardv1.Image{Spec: &blixardv1.ImageSpec{Digest: digest, SizeBytes: uint64(size)}}, nil
}

// upload is the localResolver that uploads the file, and prints the summary.
func (r ref) upload(cli *cmdclient.Client, f *os.File, summary string) (*blixardv1.Image, error) {
	if err := r.checkUnchanged(f); err != nil {
		return nil, err
	}

	image, existed, err := UploadImage(cli, f, "")
	if err != nil {
		return nil, fmt.Errorf("cannot upload %s: %w", r.localPath(), err)
	}

	if summary != "" {
		if existed {
			summary += "; the cluster has it already"
		}
		fmt.Fprintln(cli.Err, summary)
	}
	return image, nil
}

// checkUnchanged returns an error if r was resolved before, as by DigestImages, and its file has another digest now.
func (r ref) checkUnchanged(f *os.File) error {
	planned := r.Target.Digest
	if planned == "" {
		return nil
	}

	digest, _, err := digestOf(wholeFile(f))
	if err != nil {
		return err
	}
	if digest != planned {
		return &failure.Failure{
			Code: failure.ExitConflict,
			What: r.localPath() + " has changed during the command",
			Next: "repeat the command",
		}
	}
	return nil
}

// wholeFile returns a reader for a file that does not change the file offset.
func wholeFile(f *os.File) io.Reader { return io.NewSectionReader(f, 0, math.MaxInt64) }

// digestOf returns the SHA-256 digest of some content in hex, and its size in bytes.
func digestOf(content io.Reader) (digest string, size int64, err error) {
	hash := sha256.New()
	size, err = io.Copy(hash, content)
	return hex.EncodeToString(hash.Sum(nil)), size, err
}

// findImage returns the image with a name or digest, or nil.
func findImage(cli *cmdclient.Client, name string) (*blixardv1.Image, error) {
	image, err := cli.API.Image.GetImage(cli.Context(), &blixardv1.GetImageRequest{Name: name})
	switch {
	case connect.CodeOf(err) == connect.CodeNotFound:
		return nil, nil
	case err != nil:
		return nil, fmt.Errorf("the images of the cluster cannot be read: %w", err)
	}
	return image, nil
}

// UploadImage uploads a file unless the cluster already has its content, and names the image unless
// name is empty. The bool reports whether the content was there already.
func UploadImage(cli *cmdclient.Client, f *os.File, name string) (*blixardv1.Image, bool, error) {
	progress := cli.NewProgress()
	defer progress.Clear()

	info, err := f.Stat()
	if err != nil {
		return nil, false, fmt.Errorf("read the file to upload: %w", err)
	}
	if info.Mode().IsRegular() && info.Size() == 0 {
		return nil, false, &failure.Failure{
			Code: failure.ExitUsage,
			What: f.Name() + " is empty",
			Why:  "the file has 0 bytes",
			Next: "create the file again, or use another one",
		}
	}

	base := filepath.Base(f.Name())
	digest, size, err := digestOf(&meter{r: f, total: info.Size(), progress: progress, what: "reading " + base})
	if err != nil {
		return nil, false, fmt.Errorf("read the file to upload: %w", err)
	}
	header := &blixardv1.UploadImageHeader{Digest: digest, SizeBytes: uint64(size), Name: name}

	image, existed, err := reuseImage(cli, header)
	if existed || err != nil {
		return image, existed, err
	}
	image, err = cli.Upload(cli.Context(), header, &meter{r: f, total: size, progress: progress, what: "uploading " + base})
	return image, false, err
}

// reuseImage completes an upload without its content if a node has that already, and reports whether one has.
func reuseImage(cli *cmdclient.Client, header *blixardv1.UploadImageHeader) (*blixardv1.Image, bool, error) {
	image, err := findImage(cli, header.Digest)
	if err != nil {
		return nil, false, err
	}
	if len(image.GetStatus().GetNodes()) == 0 {
		return nil, false, nil
	}

	if header.Name != "" {
		named, err := cli.API.Image.NameImage(cli.Context(), &blixardv1.NameImageRequest{Uid: header.Digest, Name: header.Name})
		return named, true, err
	}
	if image.GetStatus().GetUseCount() > 0 {
		return image, true, nil
	}

	// The header alone keeps an unused image for another hour.
	image, err = cli.Upload(cli.Context(), header, strings.NewReader(""))
	if connect.CodeOf(err) == connect.CodeInvalidArgument { // the image was just collected
		return nil, false, nil
	}
	return image, true, err
}

// OpenRegular opens a file, unless it is a directory, a device or a FIFO.
func OpenRegular(path string) (*os.File, error) {
	info, err := os.Stat(path) // before the open, which a FIFO would block
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() {
		return nil, fmt.Errorf("%s is not a regular file", path)
	}
	return os.Open(path)
}

// meter is a reader that shows its progress.
type meter struct {
	r                  io.ReadSeeker
	progress           *output.Progress
	what               string
	total, done, shown int64
}

func (m *meter) Read(b []byte) (int, error) {
	n, err := m.r.Read(b)
	m.done += int64(n)

	isLarge := m.total > 8<<20
	isOnePercentFurther := m.done-m.shown >= m.total/100
	if isLarge && isOnePercentFurther {
		m.shown = m.done
		m.progress.Set("%s: %s", m.what, progressText(m.done, m.total))
	}
	return n, err
}

func (m *meter) Seek(offset int64, whence int) (int64, error) {
	at, err := m.r.Seek(offset, whence)
	m.done = at
	m.shown = at
	return at, err
}

// checkFormat rejects a file that its field can't use, and does not change the file offset.
func (r ref) checkFormat(f *os.File) error {
	switch r.Field {
	case Kernel:
		return checkKernel(f)
	case DiskSource:
		return checkDiskImage(f)
	}
	return nil
}

func checkKernel(f *os.File) error {
	head, err := headOf(f, abi.KernelHead)
	if err != nil {
		return err
	}
	if !abi.IsKernel(head) {
		return errors.New("the file is not a Linux kernel: neither a bzImage (vmlinuz) nor an ELF file (vmlinux)")
	}
	return nil
}

func checkDiskImage(f *os.File) error {
	head, err := headOf(f, diskimage.Head)
	if err != nil {
		return err
	}
	_, err = diskimage.Recognise(head)
	return err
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
