package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/hostkey"
)

// addRecords copies what the state has about a subject, and returns the digests of the images that the subject needs.
func (d *draft) addRecords(ctx context.Context, subject backup.Subject) (images []string, err error) {
	switch subject.Kind {
	case backup.KindCluster:
		d.summary.Kind = logv1.SubjectKind_SUBJECT_KIND_CLUSTER
		return usedImages(d.view), d.addCluster(ctx)

	case backup.KindVM:
		d.summary.Kind = logv1.SubjectKind_SUBJECT_KIND_VM
		d.addIdentity(subject, subject.VM)
		vm := d.asBuilt(subject.VM)
		d.vmUID = vm.Uid
		d.specGeneration = max(vm.SpecGeneration, vm.Status.GetSpecGeneration())
		for _, image := range record.InputArtifacts(vm.Spec, vm.Pins) {
			images = append(images, image.Digest)
		}
		if err := d.addProjectFiles(ctx); err != nil {
			return nil, err
		}
		return images, d.addVM(ctx, vm)

	case backup.KindVolume:
		d.summary.Kind = logv1.SubjectKind_SUBJECT_KIND_VOLUME
		d.addIdentity(subject, subject.Volumes[0])
		d.manifest.Volumes = subject.Volumes
		return nil, d.addProjectFiles(ctx)
	}
	panic(fmt.Sprintf("%s is not the subject of a backup", subject))
}

// usedImages returns the images of all VMs with their earlier specs, of snapshots, of the guest kernels and of the pins.
func usedImages(view *cluster.State) (digests []string) {
	for image := range view.Artifacts {
		if image.References > 0 {
			digests = append(digests, image.Digest)
		}
	}
	return digests
}

// addIdentity names a VM or a volume, its project, and the resources of that project.
func (d *draft) addIdentity(subject backup.Subject, owned vmspec.ProjectResource) {
	project := vmspec.DeployedProject(owned)
	d.summary.Name = subject.Name
	d.summary.Uid = subject.UID
	d.summary.Project = project
	if project == "" {
		return
	}

	d.manifest.ProjectVms = map[string]string{}
	d.manifest.ProjectVolumes = map[string]string{}

	// A resource that has opted out keeps its last backup, which a restore of the project must not put over its data.
	subjects, _ := backup.Coverage(d.view)
	for _, covered := range subjects {
		if covered.Kind == backup.KindVM && vmspec.DeployedProject(covered.VM) == project {
			d.manifest.ProjectVms[covered.Name] = covered.UID
		}
		for _, volume := range covered.Volumes {
			if vmspec.DeployedProject(volume) == project && volume.Owner == "" {
				d.manifest.ProjectVolumes[volume.Name] = volume.Uid
			}
		}
	}
}

// addProjectFiles adds the files from which the subject's project was deployed, if the cluster has them.
func (d *draft) addProjectFiles(ctx context.Context) error {
	if d.summary.Project == "" {
		return nil
	}
	secrets := d.view.ProjectFiles(d.summary.Project)
	if len(secrets) == 0 {
		return nil
	}

	newest := secrets[0]
	value, ok, err := d.open(ctx, "the files of the project "+newest.Project, "blixard deploy", hostkey.SecretLabel(newest.Name), newest.Encrypted)
	if !ok {
		return err
	}
	files := &blixardv1.ProjectFiles{}
	if proto.Unmarshal(value, files) != nil {
		d.warnf("the backup lacks the files of the project, because the secret %s was not written by a deploy", newest.Name)
		return nil
	}
	d.manifest.ProjectFiles = files
	return nil
}

func (d *draft) addVM(ctx context.Context, vm *logv1.VM) error {
	d.manifest.Vm = vm
	d.manifest.Volumes = d.view.HeldVolumes(vm)

	for _, nic := range vm.Spec.Interfaces {
		network := d.view.Network(nic.GetNetwork())
		if network != nil && !slices.Contains(d.manifest.Networks, network) {
			d.manifest.Networks = append(d.manifest.Networks, network)
		}
	}

	for _, mount := range vm.Spec.Secrets {
		if err := d.addSecret(ctx, mount.Secret); err != nil {
			return err
		}
	}

	key := d.view.HostKey(vm.Name)
	if key == nil {
		return nil
	}
	seed, _, err := d.openHostKey(ctx, key)
	d.manifest.HostKey = seed
	return err
}

func (d *draft) addSecret(ctx context.Context, name string) error {
	secret := d.view.Secret(name)
	isAdded := slices.ContainsFunc(d.manifest.Secrets, func(s *logv1.SavedSecret) bool { return s.Record.Name == name })
	if secret == nil || isAdded {
		return nil
	}

	value, ok, err := d.openSecret(ctx, secret)
	if !ok {
		return err
	}
	secret = proto.CloneOf(secret)
	secret.Encrypted = nil
	d.manifest.Secrets = append(d.manifest.Secrets, &logv1.SavedSecret{Record: secret, Value: value})
	return nil
}

func (d *draft) addCluster(ctx context.Context) (err error) {
	// Decrypting each value makes this server fetch the lines of the keyring that only other servers have.
	for _, secret := range d.view.Secrets() {
		if _, _, err := d.openSecret(ctx, secret); err != nil {
			return err
		}
	}
	for _, key := range d.view.HostKeys() {
		if _, _, err := d.openHostKey(ctx, key); err != nil {
			return err
		}
	}

	d.keyring, err = d.Keyring.Secrets()
	if err != nil {
		return err
	}
	return d.view.WriteBackup(&d.state, &logv1.BackupHeader{CreateTime: d.summary.Time, Version: d.Version})
}

func (d *draft) openSecret(ctx context.Context, secret *logv1.Secret) (value []byte, ok bool, err error) {
	replace := "blixard secret create --replace " + secret.Name + " FILE"
	return d.open(ctx, "the secret "+secret.Name, replace, hostkey.SecretLabel(secret.Name), secret.Encrypted)
}

func (d *draft) openHostKey(ctx context.Context, key *logv1.HostKey) (seed []byte, ok bool, err error) {
	return d.open(ctx, "the SSH host key of "+key.Vm, "blixard vm key --replace "+key.Vm, key.Vm, key.Encrypted)
}

// open decrypts a value. One that the cluster has already lost becomes a gap, so that the rest is still saved. replace
// is the command that stores a new value.
func (d *draft) open(ctx context.Context, what, replace, label string, encrypted []byte) (value []byte, ok bool, err error) {
	value, err = d.Keys.Open(ctx, label, encrypted)
	if errors.Is(err, hostkey.ErrNoSecret) {
		d.gap = apierr.FailedPrecondition("no server can decrypt "+what,
			"restore the file "+hostkey.KeyringFile+" on a server, or run '"+replace+"'")
		return nil, false, nil
	}
	if err != nil {
		return nil, false, fmt.Errorf("decrypt %s: %w", what, err)
	}
	return value, true, nil
}
