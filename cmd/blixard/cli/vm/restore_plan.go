package vm

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// restorePlan is what a restore creates.
type restorePlan struct {
	name   string
	header *blixardv1.VMBackup
	// spec has a volume for each disk of the header, in the same order. spec is nil for a restore with the memory.
	spec *blixardv1.VMSpec
}

// planRestore chooses the names of a restore, and returns each refusal that the header of the backup is enough for.
func (c *restoreCmd) planRestore(s *session.Session, h *blixardv1.VMBackup) (*restorePlan, error) {
	p := &restorePlan{name: cmp.Or(c.Name, h.GetName()), header: h}
	if err := c.checkNameAndHost(s, p.name); err != nil {
		return nil, err
	}
	withMemory := h.GetMemory() != nil && c.Memory
	named := namedVolumes(h)
	for _, old := range slices.Sorted(maps.Keys(c.Volume)) {
		if !slices.Contains(named, old) {
			return nil, failure.Usagef("--volume %s: the backup has no such volume; its volumes are %q", old, named)
		}
	}
	if withMemory { // the snapshot's header is refused before its data
		return p, nil
	}
	if err := limitCopies(s, h); err != nil {
		return nil, err
	}
	var volumes []string
	for _, d := range h.Disks {
		name, err := c.nameVolume(s, p, d, volumes)
		if err != nil {
			return nil, err
		}
		volumes = append(volumes, name)
	}
	p.spec = restoredSpec(h, volumes)
	if p.spec.Service != "" && p.name != h.GetName() { // old data must not get a share of the clients
		fmt.Fprintf(s.Err, "%s does not join the service %s, because the backup is of %s.\n", p.name, p.spec.Service, h.GetName())
		p.spec.Service = ""
	}
	dropSharesOfUsers(s, p.name, p.spec)
	_, err := s.API.VM.CreateVM(s.Context(), &blixardv1.CreateVMRequest{
		Name: p.name, Labels: h.GetLabels(), Annotations: h.GetAnnotations(), Spec: withoutVolumes(p.spec), ValidateOnly: true, BeforeUpload: true})
	return p, err
}

func (c *restoreCmd) checkNameAndHost(s *session.Session, name string) error {
	if _, err := s.GetVM(name); err == nil {
		return &failure.Failure{Code: failure.ExitConflict, What: "a VM named " + name + " exists",
			Next: "restore it under another name with --name, or first run 'blixard vm delete " + name + "'"}
	} else if connect.CodeOf(err) != connect.CodeNotFound {
		return err
	}
	if c.Host == "" {
		return nil
	}
	n, err := s.API.Node.GetNode(s.Context(), &blixardv1.GetNodeRequest{Name: c.Host})
	if err == nil && !n.GetStatus().GetHost() {
		err = &failure.Failure{Code: failure.ExitConflict, What: "--host: " + c.Host + " does not run VMs", Next: "'blixard node list' shows the hosts"}
	}
	return err
}

// namedVolumes returns the volumes in a backup whose names a user has chosen.
func namedVolumes(h *blixardv1.VMBackup) (names []string) {
	for _, d := range h.Disks {
		if d.Volume != "" && d.Volume != prefixedName(h.Name, d.Disk) && !strings.HasPrefix(d.Disk, "image-volume-") {
			names = append(names, d.Volume)
		}
	}
	return names
}

// prefixedName returns VM-NAME, shortened to a valid length.
func prefixedName(vm, name string) string {
	name = vm[:min(len(vm), 42)] + "-" + name
	return name[:min(len(name), vmspec.MaxName)]
}

// nameVolume returns an unused name for the volume of a disk. A VM with another name may run beside the original, so its
// volumes get other names if necessary.
func (c *restoreCmd) nameVolume(s *session.Session, p *restorePlan, d *blixardv1.VMBackupDisk, chosen []string) (string, error) {
	names := []string{prefixedName(p.name, d.Disk)}
	next := "restore the VM under another name with --name"
	if slices.Contains(namedVolumes(p.header), d.Volume) {
		names = []string{cmp.Or(c.Volume[d.Volume], d.Volume)}
		next = "give the restored volume another name with --volume " + d.Volume + "=NAME"
		if p.name != p.header.Name && c.Volume[d.Volume] == "" {
			names = append(names, prefixedName(p.name, d.Volume))
		}
	}
	for i, name := range names {
		_, err := s.API.Volume.GetVolume(s.Context(), &blixardv1.GetVolumeRequest{Name: name})
		switch {
		case err == nil, slices.Contains(chosen, name):
		case connect.CodeOf(err) != connect.CodeNotFound:
			return "", fmt.Errorf("cannot name a volume %q: %w", name, err)
		case i > 0:
			fmt.Fprintf(s.Err, "A volume named %s exists, so the restored one is named %s.\n", d.Volume, name)
			fallthrough
		default:
			return name, nil
		}
	}
	taken := names[len(names)-1]
	return "", &failure.Failure{Code: failure.ExitConflict, What: "a volume named " + taken + " exists",
		Next: next + ", or first run 'blixard volume delete " + taken + "'"}
}

// restoredSpec returns the spec of a restored VM, in which each saved disk is one of the volumes.
func restoredSpec(h *blixardv1.VMBackup, volumes []string) *blixardv1.VMSpec {
	spec := proto.CloneOf(h.GetSpec())
	if len(spec.Interfaces) == 0 { // a backup has the effective spec
		spec.Interfaces = []*blixardv1.Interface{newInterface(noNetwork)}
	}
	mounts := map[string]*blixardv1.VolumeMount{}
	for _, d := range spec.GetBoot().GetDisks() {
		mounts[d.GetName()] = &blixardv1.VolumeMount{ReadOnly: d.GetReadOnly(), Limit: d.GetLimit()}
	}
	for _, m := range spec.GetVolumes() {
		mounts[m.GetDisk()] = m
	}
	if i := spec.GetBoot(); i != nil {
		i.Disks = slices.DeleteFunc(i.Disks, func(d *blixardv1.Disk) bool {
			return slices.ContainsFunc(h.GetDisks(), func(b *blixardv1.VMBackupDisk) bool { return b.GetDisk() == d.GetName() })
		})
	}
	spec.Volumes = nil
	for i, d := range h.GetDisks() {
		m := proto.CloneOf(cmp.Or(mounts[d.GetDisk()], &blixardv1.VolumeMount{}))
		m.Disk = d.GetDisk()
		m.Volume = volumes[i]
		spec.Volumes = append(spec.Volumes, m)
	}
	if len(volumes) > 0 && spec.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE { // volumes are never replaced
		spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED
	}
	return spec
}

// withoutVolumes returns a spec that a cluster can validate before its volumes exist.
func withoutVolumes(spec *blixardv1.VMSpec) *blixardv1.VMSpec {
	spec = proto.CloneOf(spec)
	if boot := spec.GetBoot(); boot != nil {
		for _, m := range spec.Volumes {
			if m.Disk == bootspec.WritableLayerDisk { // no other disk is required
				boot.Disks = slices.Insert(boot.Disks, min(1, len(boot.Disks)), &blixardv1.Disk{Name: m.Disk, SizeBytes: 1 << 30})
			}
		}
	}
	spec.Volumes = nil
	return spec
}

// dropSharesOfUsers removes the live shares of a restored VM. Otherwise the author of a backup would get any file of the user who restores it.
func dropSharesOfUsers(s *session.Session, name string, spec *blixardv1.VMSpec) {
	spec.Shares = slices.DeleteFunc(spec.Shares, func(share *blixardv1.Share) bool {
		if share.User != "" {
			fmt.Fprintf(s.Err, "Warning: the live share of %q at %q is not restored. 'blixard vm update %s --set shares=...' adds it.\n",
				share.Source, share.MountPoint, name)
		}
		return share.User != ""
	})
}

// limitCopies lowers the numbers of copies in the header of a backup to the number of hosts.
func limitCopies(s *session.Session, h *blixardv1.VMBackup) error {
	h.Spec = cmp.Or(h.Spec, &blixardv1.VMSpec{}) // the file is untrusted
	counts := []*uint32{&h.Spec.Copies}
	for _, d := range h.Disks {
		counts = append(counts, &d.Copies)
	}
	most := *slices.MaxFunc(counts, func(a, b *uint32) int { return cmp.Compare(*a, *b) })
	if most <= 1 {
		return nil
	}
	all, err := s.API.Node.ListNodes(s.Context(), &blixardv1.ListNodesRequest{PageSize: 100}) // a cluster has far fewer servers
	if err != nil {
		return err
	}
	hosts := uint32(len(slices.DeleteFunc(all.Nodes, func(n *blixardv1.Node) bool { return !n.GetStatus().GetHost() })))
	if most > hosts {
		fmt.Fprintf(s.Err, "Warning: the backup asks for %d copies, and gets %d, one for each host of this cluster.\n", most, hosts)
		for _, count := range counts {
			*count = min(*count, hosts)
		}
	}
	return nil
}
