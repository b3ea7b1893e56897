package draft

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/resource"
)

// A draft is a VM as its user described it. The artifacts of its spec are still unresolved
// references, such as file paths.
type VM struct {
	Name string
	Spec *logv1.VMSpec
	Refs []ref
	// hasNewFlake: a flag has named the flake, so it must be evaluated.
	HasNewFlake bool
	TakeOver    *blixardv1.TakeOver
	// Existing is the VM that the draft updates, or nil.
	Existing *blixardv1.VM
}

// Of returns an existing VM as its user wrote it.
func Of(vm *blixardv1.VM) (*VM, error) {
	spec, bad := resource.SpecRecord(vm.GetSpec(), false)
	if bad != nil {
		return nil, validationFailure(bad)
	}
	spec.Labels = vm.GetLabels()
	return &VM{Name: vm.GetName(), Spec: spec, Existing: vm}, nil
}

// PublicSpec returns the spec for the API. The spec is checked first, so that an error names the
// field as a spec file does, and so that the conversion loses nothing.
func (d *VM) PublicSpec() (*blixardv1.VMSpec, error) {
	if bad := vmspec.ValidateVM(d.Name, d.Spec); bad != nil {
		return nil, validationFailure(bad)
	}
	return resource.Spec(d.Spec), nil
}

// ref is an unresolved reference to an artifact.
type ref struct {
	field    string // for errors: "kernel", "specs.yaml:4: image.kernel"
	Text     string // a path, sha256:DIGEST or a name in the cluster
	base     string // base of relative paths; empty for the working directory
	Folder   bool   // may be a directory with a flake, which is packed
	MaxBytes int64  // 0 means no limit
	Kernel   bool   // a local file must be a kernel; hosts check uploaded images
	Disk     bool   // a local file must be an image that a VM can have as a disk
	Target   *logv1.Artifact
	image    *blixardv1.ImageRef // instead of target
}

func (r ref) SetDigest(digest string, size uint64) {
	if r.image != nil {
		r.image.Digest, r.image.SizeBytes = digest, size
		return
	}
	r.Target.Digest, r.Target.Size = digest, size
}

func (r ref) localPath() string {
	if filepath.IsAbs(r.Text) {
		return r.Text
	}
	return filepath.Join(r.base, r.Text)
}

func (d *VM) ReferArtifact(field, text, base string) *logv1.Artifact {
	a := &logv1.Artifact{}
	d.Refs = append(d.Refs, ref{field: field, Text: text, base: base, Target: a})
	return a
}

func (d *VM) ReferImage(field, text, base string) *blixardv1.ImageRef {
	a := &blixardv1.ImageRef{}
	d.Refs = append(d.Refs, ref{field: field, Text: text, base: base, image: a})
	return a
}

func SetIfGiven[T any](field *T, flag *T) {
	if flag != nil {
		*field = *flag
	}
}

// ParsePort reads [ADDRESS:]HOST:GUEST[/tcp|/udp].
func ParsePort(text string) (*logv1.PortForward, error) {
	p := &logv1.PortForward{}
	rest, protocol, said := strings.Cut(text, "/")
	switch {
	case protocol == "udp":
		p.Protocol = logv1.Protocol_PROTOCOL_UDP
	case protocol == "tcp":
		p.Protocol = logv1.Protocol_PROTOCOL_TCP
	case said:
		return nil, fmt.Errorf("%q is neither tcp nor udp", protocol)
	}
	words := strings.Split(rest, ":")
	if len(words) == 3 {
		p.Address, words = words[0], words[1:]
	}
	if len(words) != 2 {
		return nil, errors.New("want [ADDRESS:]HOST:GUEST[/udp], such as 8080:80")
	}
	for i, to := range []*uint32{&p.HostPort, &p.GuestPort} {
		n, err := strconv.ParseUint(words[i], 10, 16)
		if err != nil || n == 0 {
			return nil, fmt.Errorf("%q is not a port", words[i])
		}
		*to = uint32(n)
	}
	return p, nil
}

// SetFlake parses REF[#ATTR] as Nix does. A local directory is packed and uploaded; the hosts fetch
// any other reference.
func (d *VM) SetFlake(flag, text string) error {
	where, attribute, _ := strings.Cut(text, "#")
	f := &logv1.Flake{Attribute: attribute}
	d.Spec.Source = &logv1.VMSpec_Flake{Flake: f}
	path, local := localFlake(where)
	if !local {
		if !strings.Contains(where, ":") {
			next := "write a directory as ./" + where
			if strings.Contains(where, "/") {
				next += ", or github:" + where
			}
			return &failure.Failure{Code: failure.ExitUsage, What: fmt.Sprintf("%s %s: this is neither a directory nor a remote flake", flag, text), Next: next}
		}
		f.From = &logv1.Flake_Ref{Ref: where}
		return nil
	}
	a := d.ReferArtifact(flag, path, "")
	d.Refs[len(d.Refs)-1].Folder = true
	f.From = &logv1.Flake_Packed{Packed: a}
	return nil
}

// localFlake returns the directory of a flake reference, and reports whether the reference is local.
func localFlake(ref string) (string, bool) {
	path, said := strings.CutPrefix(ref, "path:")
	if said || path == "" || path == "." || path == ".." ||
		strings.HasPrefix(path, "./") || strings.HasPrefix(path, "../") || strings.HasPrefix(path, "/") {
		return cmp.Or(path, "."), true
	}
	return ref, false
}

// EnumFlag sets an enum field from the value of a flag, unless that is empty.
func EnumFlag[E interface {
	~int32
	protoEnum
}](field *E, flag, text string) error {
	if text == "" {
		return nil
	}
	n, ok := enumByName((*field).Descriptor(), text)
	if !ok {
		return failure.Usagef("%s %s: want %s", flag, text, enumNames((*field).Descriptor()))
	}
	*field = E(n)
	return nil
}

func (r ref) UsageError(format string, args ...any) error {
	return failure.Usagef("%s %s: %s", r.field, r.Text, fmt.Sprintf(format, args...))
}

// validationFailure converts the error of a local validation to a usage failure.
func validationFailure(e *logv1.Error) *failure.Failure {
	return &failure.Failure{Code: failure.ExitUsage, What: e.GetField() + ": " + e.GetMessage(), Next: e.GetAdvice()}
}

// ParseMount reads NAME[:ro].
func ParseMount(text string) (*logv1.VolumeMount, error) {
	name, how, said := strings.Cut(text, ":")
	if name == "" || said && how != "ro" && how != "rw" {
		return nil, errors.New("want NAME, or NAME:ro")
	}
	return &logv1.VolumeMount{Volume: name, ReadOnly: how == "ro"}, nil
}
