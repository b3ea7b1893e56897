package draft

import (
	"fmt"
	"path/filepath"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/nixflake"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// The fields that refer to files. The field decides how a local file is checked before its upload.
const (
	Kernel     protoreflect.FullName = "blixard.v1.BootImage.kernel"
	Initrd     protoreflect.FullName = "blixard.v1.BootImage.initrd"
	DiskSource protoreflect.FullName = "blixard.v1.Disk.source"
	Lock       protoreflect.FullName = "blixard.v1.Pins.lock"
	Files      protoreflect.FullName = "blixard.v1.MountedFiles.source" // a file or a directory
	moduleFile protoreflect.FullName = "blixard.v1.NixosModule.file"
)

// maxFileBytes limits the size of files. The cluster would reject a larger file only after the upload.
var maxFileBytes = map[protoreflect.FullName]int64{
	moduleFile: nixflake.MaxArtifactBytes,
	Lock:       1 << 20,
}

// Refer returns the value of a field for a flag that names a file. [VM.ResolveImages] fills it.
func (d *VM) Refer(flag, text string, field protoreflect.FullName) *blixardv1.ImageRef {
	target := &blixardv1.ImageRef{}
	d.References = append(d.References, specfile.Reference{
		Position: specfile.Position{File: flag},
		Text:     text,
		Field:    field,
		Target:   target,
	})
	return target
}

// ref is a reference with the base of its path.
type ref struct {
	specfile.Reference
	dir string
}

func (d *VM) refs() (refs []ref) {
	for _, r := range d.References {
		refs = append(refs, ref{r, d.dir})
	}
	return refs
}

func (r ref) localPath() string {
	if filepath.IsAbs(r.Text) {
		return r.Text
	}
	return filepath.Join(r.dir, r.Text)
}

func (r ref) usageError(format string, args ...any) error {
	return failure.Usagef("%s %s: %s", r.Position, r.Text, fmt.Sprintf(format, args...))
}
