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
func (c *restoreCmd) planRestore(s *session.Session, header *blixardv1.VMBackup) (*restorePlan, error) {
	plan := &restorePlan{name: cmp.Or(c.Name, header.GetName()), header: header}
	if err := checkNameIsFree(s, plan.name); err != nil {
		return nil, err
	}
	if err := c.checkHost(s); err != nil {
		return nil, err
	}
	if err := c.checkRenamedVolumes(header); err != nil {
		return nil, err
	}

	withMemory := header.GetMemory() != nil && c.Memory
	if withMemory { // the snapshot's header is refused before its data
		return plan, nil
	}

	if err := limitCopies(s, header); err != nil {
		return nil, err
	}
	var volumes []string
	for _, disk := range header.Disks {
		name, err := c.nameVolume(s, plan, disk, volumes)
		if err != nil {
			return nil, err
		}
		volumes = append(volumes, name)
	}

	plan.spec = restoredSpec(header, volumes)
	if plan.spec.Service != "" && plan.name != header.GetName() { // old data must not get a share of the clients
		fmt.Fprintf(s.Err, "%s does not join the service %s, because the backup is of %s.\n", plan.name, plan.spec.Service, header.GetName())
		plan.spec.Service = ""
	}
	dropSharesOfUsers(s, plan.name, plan.spec)

	return plan, plan.validate(s)
}

// validate has the cluster check the VM of a plan, before its images and volumes exist.
func (p *restorePlan) validate(s *session.Session) error {
	_, err := s.API.VM.CreateVM(s.Context(), &blixardv1.CreateVMRequest{
		Name:         p.name,
		Labels:       p.header.GetLabels(),
		Annotations:  p.header.GetAnnotations(),
		Spec:         withoutVolumes(p.spec),
		ValidateOnly: true,
		BeforeUpload: true,
	})
	return err
}

func checkNameIsFree(s *session.Session, name string) error {
	_, err := s.GetVM(name)
	if connect.CodeOf(err) == connect.CodeNotFound {
		return nil
	}
	if err != nil {
		return err
	}
	return &failure.Failure{
		Code: failure.ExitConflict,
		What: "a VM named " + name + " exists",
		Next: "restore it under another name with --name, or first run 'blixard vm delete " + name + "'",
	}
}

func (c *restoreCmd) checkHost(s *session.Session) error {
	if c.Host == "" {
		return nil
	}

	node, err := s.API.Node.GetNode(s.Context(), &blixardv1.GetNodeRequest{Name: c.Host})
	if err != nil {
		return err
	}
	if !node.GetStatus().GetHost() {
		return &failure.Failure{
			Code: failure.ExitConflict,
			What: "--host: " + c.Host + " does not run VMs",
			Next: "'blixard node list' shows the hosts",
		}
	}
	return nil
}

// checkRenamedVolumes returns an error if --volume names a volume that a backup does not have.
func (c *restoreCmd) checkRenamedVolumes(header *blixardv1.VMBackup) error {
	named := namedVolumes(header)
	for _, old := range slices.Sorted(maps.Keys(c.Volume)) {
		if !slices.Contains(named, old) {
			return failure.Usagef("--volume %s: the backup has no such volume; its volumes are %q", old, named)
		}
	}
	return nil
}

// namedVolumes returns the volumes in a backup whose names a user has chosen.
func namedVolumes(header *blixardv1.VMBackup) (names []string) {
	for _, disk := range header.Disks {
		isFromEarlierRestore := disk.Volume == prefixedName(header.Name, disk.Disk)
		isUnnamed := strings.HasPrefix(disk.Disk, "image-volume-")
		hasGeneratedName := isFromEarlierRestore || isUnnamed
		if disk.Volume != "" && !hasGeneratedName {
			names = append(names, disk.Volume)
		}
	}
	return names
}

// prefixedName returns VM-NAME, shortened to a valid length.
func prefixedName(vm, name string) string {
	const maxPrefix = 42
	name = vm[:min(len(vm), maxPrefix)] + "-" + name
	return name[:min(len(name), vmspec.MaxName)]
}

// nameVolume returns an unused name for the volume of a disk. A VM with another name may run beside the original, so its
// volumes get other names if necessary.
func (c *restoreCmd) nameVolume(s *session.Session, plan *restorePlan, disk *blixardv1.VMBackupDisk, chosen []string) (string, error) {
	candidates, advice := c.volumeCandidates(plan, disk)
	for i, name := range candidates {
		_, err := s.API.Volume.GetVolume(s.Context(), &blixardv1.GetVolumeRequest{Name: name})
		isTaken := err == nil || slices.Contains(chosen, name)
		if isTaken {
			continue
		}
		if connect.CodeOf(err) != connect.CodeNotFound {
			return "", fmt.Errorf("cannot name a volume %q: %w", name, err)
		}

		if i > 0 {
			fmt.Fprintf(s.Err, "A volume named %s exists, so the restored one is named %s.\n", disk.Volume, name)
		}
		return name, nil
	}

	taken := candidates[len(candidates)-1]
	return "", &failure.Failure{
		Code: failure.ExitConflict,
		What: "a volume named " + taken + " exists",
		Next: advice + ", or first run 'blixard volume delete " + taken + "'",
	}
}

// volumeCandidates returns the possible names for the volume of a disk, the best first, and the advice if all are taken.
func (c *restoreCmd) volumeCandidates(plan *restorePlan, disk *blixardv1.VMBackupDisk) (names []string, advice string) {
	if !slices.Contains(namedVolumes(plan.header), disk.Volume) {
		return []string{prefixedName(plan.name, disk.Disk)}, "restore the VM under another name with --name"
	}

	advice = "give the restored volume another name with --volume " + disk.Volume + "=NAME"
	if renamed := c.Volume[disk.Volume]; renamed != "" {
		return []string{renamed}, advice
	}
	if plan.name == plan.header.Name {
		return []string{disk.Volume}, advice
	}
	return []string{disk.Volume, prefixedName(plan.name, disk.Volume)}, advice
}

// restoredSpec returns the spec of a restored VM, in which each saved disk is one of the volumes.
func restoredSpec(header *blixardv1.VMBackup, volumes []string) *blixardv1.VMSpec {
	spec := proto.CloneOf(header.GetSpec())
	if len(spec.Interfaces) == 0 { // a backup has the effective spec, so this does not mean the default
		spec.Interfaces = []*blixardv1.Interface{newInterface(noNetwork)}
	}

	// Each volume keeps the options of the disk or the volume that it replaces.
	oldMounts := map[string]*blixardv1.VolumeMount{} // by disk
	for _, disk := range spec.GetBoot().GetDisks() {
		oldMounts[disk.GetName()] = &blixardv1.VolumeMount{ReadOnly: disk.GetReadOnly(), Limit: disk.GetLimit()}
	}
	for _, mount := range spec.GetVolumes() {
		oldMounts[mount.GetDisk()] = mount
	}

	spec.Volumes = nil
	isSaved := map[string]bool{}
	for i, saved := range header.GetDisks() {
		mount := &blixardv1.VolumeMount{}
		if old := oldMounts[saved.GetDisk()]; old != nil {
			mount = proto.CloneOf(old)
		}
		mount.Disk = saved.GetDisk()
		mount.Volume = volumes[i]
		spec.Volumes = append(spec.Volumes, mount)
		isSaved[saved.GetDisk()] = true
	}
	if boot := spec.GetBoot(); boot != nil {
		boot.Disks = slices.DeleteFunc(boot.Disks, func(disk *blixardv1.Disk) bool { return isSaved[disk.GetName()] })
	}

	if len(volumes) > 0 && spec.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE { // volumes are never replaced
		spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED
	}
	return spec
}

// withoutVolumes returns a spec that a cluster can validate before its volumes exist.
func withoutVolumes(spec *blixardv1.VMSpec) *blixardv1.VMSpec {
	spec = proto.CloneOf(spec)
	mounts := spec.Volumes
	spec.Volumes = nil

	boot := spec.GetBoot()
	if boot == nil {
		return spec
	}
	// Only the writable layer is required, so an empty disk takes its place after the first disk.
	for _, mount := range mounts {
		if mount.Disk == bootspec.WritableLayerDisk {
			standIn := &blixardv1.Disk{Name: mount.Disk, SizeBytes: 1 << 30}
			boot.Disks = slices.Insert(boot.Disks, min(1, len(boot.Disks)), standIn)
		}
	}
	return spec
}

// dropSharesOfUsers removes the live shares of a restored VM. Otherwise the author of a backup would get any file of the user who restores it.
func dropSharesOfUsers(s *session.Session, name string, spec *blixardv1.VMSpec) {
	for _, share := range spec.Shares {
		if isLiveShare(share) {
			fmt.Fprintf(s.Err, "Warning: the live share of %q at %q is not restored. 'blixard vm update %s --set shares=...' adds it.\n",
				share.Source, share.MountPoint, name)
		}
	}
	spec.Shares = slices.DeleteFunc(spec.Shares, isLiveShare)
}

// limitCopies lowers the numbers of copies in the header of a backup to the number of hosts.
func limitCopies(s *session.Session, header *blixardv1.VMBackup) error {
	if header.Spec == nil { // the file is untrusted
		header.Spec = &blixardv1.VMSpec{}
	}
	most := header.Spec.Copies
	for _, disk := range header.Disks {
		most = max(most, disk.Copies)
	}
	if most <= 1 {
		return nil
	}

	hosts, err := countHosts(s)
	if err != nil {
		return err
	}
	if most <= hosts {
		return nil
	}

	fmt.Fprintf(s.Err, "Warning: the backup asks for %d copies, and gets %d, one for each host of this cluster.\n", most, hosts)
	header.Spec.Copies = min(header.Spec.Copies, hosts)
	for _, disk := range header.Disks {
		disk.Copies = min(disk.Copies, hosts)
	}
	return nil
}

// countHosts counts the hosts among the first 100 nodes. That is enough for copies, because a cluster has far fewer servers.
func countHosts(s *session.Session) (count uint32, _ error) {
	page, err := s.API.Node.ListNodes(s.Context(), &blixardv1.ListNodesRequest{PageSize: 100})
	if err != nil {
		return 0, err
	}

	for _, node := range page.Nodes {
		if node.GetStatus().GetHost() {
			count++
		}
	}
	return count, nil
}
