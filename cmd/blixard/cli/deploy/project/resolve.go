package project

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/compose"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// Resolve completes the specs of a project with local mounts, digests, free ports and the names of built images.
// existing has one VM of each deployed service. Only flakes are uploaded, because a host evaluates them.
func Resolve(s *session.Session, f *specfile.Project, existing map[string]*blixardv1.VM) error {
	defer s.SuspendTimeout()()
	choosePorts(s, f, existing)
	p := s.NewProgress()
	defer p.Clear()
	for _, service := range f.Services {
		p.Set("reading the files of %s", service.Name)
		if service.Build != nil {
			if err := nameBuild(f, service); err != nil {
				return err
			}
		}
		m := mounter{s, f, service, existing}
		for i, mount := range service.Mounts {
			if err := m.add(mount, fmt.Sprint(localPrefix, i)); err != nil {
				return err
			}
		}
		d := &draft.VM{VM: service.VM}
		err := d.DigestImages(s)
		p.Clear()
		if err == nil && service.Spec.GetFlake() != nil {
			err = draft.Prepare(s, d)
		}
		if err != nil {
			return err
		}
	}
	f.Sort()
	return explain(compose.Validate(f))
}

// find returns the first element that matches, or nil.
func find[T any](list []*T, matches func(*T) bool) *T {
	if i := slices.IndexFunc(list, matches); i >= 0 {
		return list[i]
	}
	return nil
}

func portsOf(spec *blixardv1.VMSpec) (ports []*blixardv1.PortForward) {
	for _, i := range spec.GetInterfaces() {
		ports = append(ports, i.Ports...)
	}
	return ports
}

// choosePorts gives each port without a host port the one of an earlier deploy, or else a free one.
func choosePorts(s *session.Session, f *specfile.Project, existing map[string]*blixardv1.VM) {
	var missing []*blixardv1.PortForward
	var taken []uint32
	for _, service := range f.Services {
		for _, p := range portsOf(service.Spec) {
			taken = append(taken, p.HostPort)
		}
	}
	for _, service := range f.Services {
		for _, p := range portsOf(service.Spec) {
			old := find(portsOf(existing[service.Name].GetSpec()), func(o *blixardv1.PortForward) bool {
				return o.GuestPort == p.GuestPort && o.Protocol == p.Protocol && o.Address == p.Address && !slices.Contains(taken, o.HostPort)
			})
			p.HostPort = cmp.Or(p.HostPort, old.GetHostPort())
			if p.HostPort == 0 {
				missing = append(missing, p)
			}
		}
	}
	free := draft.PortsOf(s)
	free.Taken = taken
	for _, p := range missing {
		p.HostPort = free.Take(1)
	}
}

// localPrefix begins the tag of a share and the name of a disk for a local mount.
const localPrefix = "local-"

// LocalVolumeName returns the name of the volume with the files of a local directory.
func LocalVolumeName(project, path string) string {
	return fmt.Sprintf("%.24s_%s%.16s-%.4x", project, localPrefix, compose.DefaultName(path), sha256.Sum256([]byte(project+"/"+path)))
}

// A mounter adds the local mounts of one service to its spec.
type mounter struct {
	s        *session.Session
	project  *specfile.Project
	service  *specfile.Service
	existing map[string]*blixardv1.VM
}

func (m mounter) notef(format string, args ...any) {
	m.project.Notes = append(m.project.Notes, m.service.Name+": "+fmt.Sprintf(format, args...))
}

// add adds an upload, a live share or a volume. A writable mount keeps the form that has its data.
func (m mounter) add(mount specfile.LocalMount, name string) error {
	if mount.ReadOnly {
		m.addCopy(mount)
		return nil
	}
	spec := m.service.Spec
	old := m.existing[m.service.Name]
	shown := m.project.Relative(mount.Source)
	volume := LocalVolumeName(m.project.Name, shown)
	stored, err := m.s.API.Volume.GetVolume(m.s.Context(), &blixardv1.GetVolumeRequest{Name: volume})
	if err != nil && connect.CodeOf(err) != connect.CodeNotFound {
		return err
	}
	live := cmp.Or(find(old.GetSpec().GetShares(), func(o *blixardv1.Share) bool { return o.Source == mount.Source }),
		find(old.GetSpec().GetShares(), func(o *blixardv1.Share) bool { return o.MountPoint == mount.Target }))
	share := &blixardv1.Share{Tag: name, Source: mount.Source, MountPoint: mount.Target, User: strconv.Itoa(os.Geteuid())}
	why, err := m.whyNotShared(share)
	switch info, missing := os.Stat(mount.Source); {
	case err != nil:
		return err
	case stored != nil && live == nil:
		m.notef("%s is in the volume %s, and local changes don't reach it; with :ro, each deploy copies them", shown, volume)
		return m.addVolume(mount, volume, name)
	case why == "":
		spec.Shares = append(spec.Shares, share)
		m.notef("%s is a live share, which the VM can write", shown)
	case live != nil:
		share.Source = live.Source
		share.User = live.User
		spec.Shares = append(spec.Shares, share)
		m.notef("%s stays a live share of %s; 'blixard vm unshare %s' copies it into a volume", live.Source, old.GetStatus().GetNode(), old.Name)
	case missing == nil && !info.IsDir():
		m.addCopy(mount)
		m.notef("the file %s is a read-only upload, because %s", shown, why)
	default:
		m.notef("%s is copied into the volume %s once, because %s; with :ro, each deploy copies it", shown, volume, why)
		return m.addVolume(mount, volume, name)
	}
	return nil
}

func (m mounter) whyNotShared(share *blixardv1.Share) (string, error) {
	spec := m.service.Spec
	if spec.Copies > 1 {
		return "the service has copies", nil
	}
	trial := draft.New(m.service.Name)
	trial.Spec.Hypervisor = spec.Hypervisor
	trial.Spec.Source = &blixardv1.VMSpec_Image{Image: &blixardv1.ContainerImage{Reference: spec.GetImage().Reference, Args: []string{"trial"}}}
	existing := share.Source // a missing directory is created after the confirmation
	for _, err := os.Stat(existing); err != nil && existing != "/"; _, err = os.Stat(existing) {
		existing = filepath.Dir(existing)
	}
	return draft.WhyNotShared(m.s, trial, &blixardv1.Share{Tag: share.Tag, Source: existing, MountPoint: share.MountPoint, User: share.User})
}

func (m mounter) addCopy(mount specfile.LocalMount) {
	image := m.service.Spec.GetImage()
	if _, err := os.Stat(mount.Source); os.IsNotExist(err) && mount.File == nil {
		image.Guest = cmp.Or(image.Guest, &blixardv1.GuestOptions{})
		image.Guest.Tmpfs = append(image.Guest.Tmpfs, mount.Target+":ro")
		m.notef("%s does not exist, so %s is an empty directory", m.project.Relative(mount.Source), mount.Target)
		return
	}
	files := &blixardv1.MountedFiles{Source: &blixardv1.ImageRef{}, MountPoint: mount.Target}
	image.Files = append(image.Files, files)
	m.service.References = append(m.service.References,
		specfile.Reference{Position: mount.Position, Text: mount.Source, File: mount.File, Field: draft.Files, Target: files.Source})
}

func (m mounter) addVolume(mount specfile.LocalMount, name, disk string) error {
	if n := m.service.Replicas; n != nil && *n > 1 || find(m.project.Volumes, func(v *specfile.Volume) bool { return v.Name == name }) != nil {
		return explain(specfile.Errors{{Position: mount.Position, Advice: "add :ro, or use a named volume with x-blixard: {per_replica: true}",
			Message: m.project.Relative(mount.Source) + " becomes a volume on this cluster, and only one VM can write a volume"}})
	}
	if err := m.addFirstFiles(mount, name); err != nil {
		return err
	}
	m.project.Volumes = append(m.project.Volumes,
		&specfile.Volume{Resource: specfile.Resource{Name: name, Position: mount.Position}, Spec: &blixardv1.VolumeSpec{}})
	m.service.Spec.Volumes = append(m.service.Spec.Volumes, &blixardv1.VolumeMount{Volume: name, Disk: disk, MountPoint: mount.Target})
	return nil
}

// addFirstFiles adds the files that fill a volume. An existing one needs them too, because its first start may have failed.
func (m mounter) addFirstFiles(mount specfile.LocalMount, volume string) error {
	old := m.existing[m.service.Name].GetSpec()
	image := m.service.Spec.GetImage()
	if v := find(old.GetVolumes(), func(v *blixardv1.VolumeMount) bool { return v.Volume == volume }); v != nil {
		if files := find(old.GetImage().GetFiles(), func(f *blixardv1.MountedFiles) bool { return f.MountPoint == v.MountPoint }); files != nil {
			image.Files = append(image.Files, &blixardv1.MountedFiles{Source: files.Source, MountPoint: mount.Target})
		}
		return nil
	}
	overlaps := func(o *blixardv1.Share) bool {
		return strings.HasPrefix(o.Source+"/", mount.Source+"/") || strings.HasPrefix(mount.Source+"/", o.Source+"/")
	}
	for _, vm := range m.existing {
		if slices.ContainsFunc(vm.Spec.Shares, overlaps) {
			return &failure.Failure{Code: failure.ExitConflict,
				What: output.OneLine(fmt.Sprintf("%s: cannot copy %s into a volume", mount.Position, mount.Source)),
				Why:  "the VM " + vm.Name + " has these files as a live share", Next: "run 'blixard vm unshare " + vm.Name + "' first"}
		}
	}
	if _, err := os.Stat(mount.Source); err == nil {
		m.addCopy(mount)
	}
	return nil
}

// Provide gives the cluster the files and images of a resolved project. With pull, it also follows moved tags, and builds again.
func Provide(s *session.Session, f *specfile.Project, pull bool) error {
	defer s.SuspendTimeout()()
	provided := map[string]bool{}
	for _, service := range f.Services {
		if name := service.Spec.GetImage().GetReference(); service.Build != nil && !provided[name] {
			if err := provideBuild(s, service, pull); err != nil {
				return err
			}
			provided[name] = true
		}
	}
	for _, service := range f.Services {
		if name := service.Spec.GetImage().GetReference(); name != "" && !provided[name] {
			policy := cmp.Or(service.Pull, blixardv1.PullPolicy_PULL_POLICY_MISSING)
			if pull && policy != blixardv1.PullPolicy_PULL_POLICY_NEVER {
				policy = blixardv1.PullPolicy_PULL_POLICY_ALWAYS
			}
			if _, err := draft.PullImage(s, name, policy); err != nil {
				return fmt.Errorf("cannot get the image of %s: %w", service.Name, err)
			}
		}
		for _, mount := range service.Mounts {
			isShared := find(service.Spec.Shares, func(o *blixardv1.Share) bool { return o.Source == mount.Source }) != nil
			if _, err := os.Stat(mount.Source); isShared && err != nil {
				if err := os.MkdirAll(mount.Source, 0o777); err != nil {
					return err
				}
			}
		}
		s.SuspendTimeout() // a pull resumes it
		if err := (&draft.VM{VM: service.VM}).ResolveImages(s); err != nil {
			return err
		}
	}
	return nil
}
