package restore

import (
	"crypto/sha256"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

// needs are the resources that must exist before the VMs of a restore, with the names that they get. None of them
// replaces or changes an existing resource, because other VMs may use that.
type needs struct {
	images []*logv1.ArtifactRecord
	// lockFiles has the content of those images that are not in the repository, by digest.
	lockFiles    map[string]string
	networks     []*logv1.ClusterNetwork
	secrets      []*logv1.SavedSecret
	emptyVolumes []*logv1.ClusterVolume
}

// addNeedsOf plans the images, networks and secrets of a VM.
func (p *plan) addNeedsOf(vm *plannedVM) {
	for _, image := range vm.saved.Images {
		p.needImage(image)
	}
	for _, network := range vm.saved.Networks {
		p.needNetwork(network)
	}
	for _, secret := range vm.saved.Secrets {
		p.needSecret(secret)
	}

	// The author of a backup chooses the names of secrets, and the program that reads them.
	for _, mount := range vm.op.Generation.Spec.Secrets {
		hasItNow := slices.ContainsFunc(vm.present.GetSpec().GetSecrets(), func(m *blixardv1.SecretMount) bool { return m.Secret == mount.Secret })
		if p.state.Secret(mount.Secret) != nil && !hasItNow {
			p.note("%s gets the secret %s of this cluster.", vm.op.Name, mount.Secret)
		}
	}
}

func (p *plan) needImage(image *logv1.ArtifactRecord) {
	if !slices.ContainsFunc(p.images, func(other *logv1.ArtifactRecord) bool { return other.Digest == image.Digest }) {
		p.images = append(p.images, image)
	}
}

// needLockFile plans an image with the content of a flake.lock.
func (p *plan) needLockFile(content string) *blixardv1.ImageRef {
	image := &logv1.ArtifactRecord{Digest: fmt.Sprintf("%x", sha256.Sum256([]byte(content))), Size: uint64(len(content))}
	p.needImage(image)
	if p.lockFiles == nil {
		p.lockFiles = map[string]string{}
	}
	p.lockFiles[image.Digest] = content
	return &blixardv1.ImageRef{Digest: image.Digest, SizeBytes: image.Size}
}

func (p *plan) needNetwork(saved *logv1.ClusterNetwork) {
	network := &logv1.ClusterNetwork{Name: saved.Name, Spec: &logv1.NetworkSpec{}, Project: saved.Project, Tags: p.tagsFor(saved.Tags)}
	switch {
	case p.hasOwnNetworks():
		network.Name = p.nameFor(saved.Name)
		network.Spec.Internal = p.req.Isolated || saved.Spec.GetInternal()
		network.Spec.Ipv6 = saved.Spec.GetIpv6()
	case p.state.Network(saved.Name) != nil:
		return
	case saved.Spec != nil:
		network.Spec = proto.CloneOf(saved.Spec)
		network.Spec.Cidr6 = "" // the cluster chooses it
	}

	if network.Spec.Bridge != "" || len(network.Spec.HostPorts) > 0 {
		p.note("The network %s is created again, and reaches a bridge or ports of the hosts.", network.Name)
	}
	if !slices.ContainsFunc(p.networks, func(other *logv1.ClusterNetwork) bool { return other.Name == network.Name }) {
		p.networks = append(p.networks, network)
	}
}

// needSecret plans a secret that the cluster lacks. In isolation, a VM gets each secret as its backup has it.
func (p *plan) needSecret(saved *logv1.SavedSecret) {
	name := saved.Record.GetName()
	present := p.state.Secret(name)
	switch {
	case p.req.Isolated:
		name = p.nameFor(name)
	case present == nil:
		p.note("The secret %s is created again.", name)
	default:
		if p.secretDiffers(present, saved.Value) {
			p.note("The secret %s had another value at the backup, and keeps its present one.", name)
		}
		return
	}

	if !slices.ContainsFunc(p.secrets, func(other *logv1.SavedSecret) bool { return other.Record.Name == name }) {
		tags := p.tagsFor(&logv1.Tags{Labels: saved.Record.GetLabels(), Annotations: saved.Record.GetAnnotations()})
		secret := &logv1.Secret{Name: name, Project: saved.Record.GetProject(), Labels: tags.Labels, Annotations: tags.Annotations}
		p.secrets = append(p.secrets, &logv1.SavedSecret{Record: secret, Value: saved.Value})
	}
}

func (p *plan) needEmptyVolume(saved *logv1.ClusterVolume) {
	volume := &logv1.ClusterVolume{Name: p.nameFor(saved.Name), Spec: p.volumeSpecFor(saved), Project: saved.Project, Tags: p.tagsFor(saved.Tags)}
	if !slices.ContainsFunc(p.emptyVolumes, func(other *logv1.ClusterVolume) bool { return other.Name == volume.Name }) {
		p.note("The volume %s has no data in a backup, and begins empty.", volume.Name)
		p.emptyVolumes = append(p.emptyVolumes, volume)
	}
}

// target is the cluster, or a fork of its state. Both get the same commands.
type target struct {
	session uint64
	submit  func(*logv1.Command) (*logv1.Response, error)
	seal    func(secret string, value []byte) ([]byte, error)
}

// createNeeds creates the networks, the secrets and the empty volumes of a plan. They belong to the session, so they stay only if a
// VM uses them at its end.
func (p *plan) createNeeds(to target) error {
	for _, network := range p.networks {
		if err := createNetwork(to, network); err != nil {
			return err
		}
	}

	for _, secret := range p.secrets {
		encrypted, err := to.seal(secret.Record.Name, secret.Value)
		if err != nil {
			return err
		}
		op := &logv1.Command_PutSecret{PutSecret: &logv1.PutSecretOp{Name: secret.Record.Name, Encrypted: encrypted}}
		if _, err := to.submit(&logv1.Command{Session: to.session, Project: secret.Record.Project, Tags: tagChange(secret.Record), Op: op}); err != nil {
			return err
		}
	}

	for _, volume := range p.emptyVolumes {
		op := &logv1.Command_CreateVolume{CreateVolume: &logv1.CreateVolumeOp{Name: volume.Name, Spec: volume.Spec}}
		if _, err := to.submit(&logv1.Command{Session: to.session, Project: volume.Project, Tags: tagChange(volume.Tags), Op: op}); err != nil {
			return err
		}
	}
	return nil
}

// tagged is a record with labels and annotations.
type tagged interface {
	GetLabels() map[string]string
	GetAnnotations() map[string]string
}

func tagChange(from tagged) *logv1.TagChange {
	return &logv1.TagChange{Labels: from.GetLabels(), Annotations: from.GetAnnotations()}
}

// createNetwork creates a network with its old range, or with a free one if another network has taken that.
func createNetwork(to target, network *logv1.ClusterNetwork) error {
	create := func(spec *logv1.NetworkSpec) error {
		op := &logv1.Command_CreateNetwork{CreateNetwork: &logv1.CreateNetworkOp{Name: network.Name, Spec: spec}}
		_, err := to.submit(&logv1.Command{Session: to.session, Project: network.Project, Tags: tagChange(network.Tags), Op: op})
		return err
	}

	err := create(network.Spec)
	mayChooseRange := network.Spec.Cidr != "" && network.Spec.Bridge == ""
	if apierr.Code(err) == 0 || !mayChooseRange {
		return err
	}

	anyRange := proto.CloneOf(network.Spec)
	anyRange.Cidr = ""
	anyRange.Gateway = ""
	return create(anyRange)
}

// nameImages gives the announced images of a plan their old names, where no other image of a state has them.
func (p *plan) nameImages(to target, state *cluster.State) error {
	if p.req.Isolated { // an image without a name is collected once it is unused
		return nil
	}

	isTaken := func(name string) bool { return state.Image(name) != nil }
	var commands []*logv1.Command
	for _, image := range p.images {
		present := state.Artifact(image.Digest)
		if image.Container != nil && present.GetContainer() == nil {
			op := &logv1.AddContainerOp{Digest: image.Digest, Container: proto.CloneOf(image.Container)}
			op.Container.References = slices.DeleteFunc(op.Container.References, isTaken)
			commands = append(commands, &logv1.Command{Op: &logv1.Command_AddContainer{AddContainer: op}})
		}
		if image.Name != "" && present.GetName() == "" && !isTaken(image.Name) {
			op := &logv1.TagImageOp{Digest: image.Digest, Name: image.Name}
			commands = append(commands, &logv1.Command{Op: &logv1.Command_TagImage{TagImage: op}})
		}
	}

	for _, cmd := range commands {
		if _, err := to.submit(cmd); err != nil {
			return err
		}
	}
	return nil
}

// announcement returns the operation that records an image on a node.
func announcement(image *logv1.ArtifactRecord, node uint64) *logv1.AnnounceArtifactOp {
	return &logv1.AnnounceArtifactOp{Digest: image.Digest, Size: image.Size, DiskBytes: image.DiskBytes, NodeId: node}
}
