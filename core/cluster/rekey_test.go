package cluster

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/member"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestKeysAreReplacedOnlyAfterTheEvictedServerHasLeft(t *testing.T) {
	const precondition = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	s := newScene(t)
	host := s.invitedNode("ant", logv1.NodeRole_NODE_ROLE_HOST)
	server := s.invitedNode("bee", logv1.NodeRole_NODE_ROLE_SERVER)
	s.addToken("bob", apiToken, "ci")
	s.accept(evictCmd(host.Name, false))
	wantEqual(t, len(s.Tokens()), 1)
	keys := func() *logv1.SetAuthorityOp {
		return &logv1.SetAuthorityOp{Authority: &logv1.Authority{Revision: s.Authority().GetRevision(), RetiredSecretIds: [][]byte{[]byte("old")}}}
	}
	early := keys()
	s.accept(evictCmd(server.Name, false))
	wantList(t, s.Tokens())
	s.refuse(keys(), precondition, text.KeysChanged)
	s.lastTx().deleteNodeRecord(server.Id)
	s.refuse(early, precondition, text.KeysChanged)
	wantEqual(t, member.AreKeysExposed(s.Authority()), true)
	s.accept(keys())
	wantEqual(t, member.AreKeysExposed(s.Authority()), false)

	key := &logv1.HostKey{Vm: "web", PublicKey: "public", Encrypted: []byte("old secret")}
	s.refuse(&logv1.SetHostKeyOp{Key: key}, precondition, text.KeysChanged)
	key.Encrypted = []byte("new secret")
	s.accept(&logv1.SetHostKeyOp{Key: key, Replaces: key.PublicKey})
	wantList(t, s.HostKeys())
}

func TestEachPathToAVMThatReachesItsHostIsForAdmins(t *testing.T) {
	s := containerScene(t)
	s.addVolume("data", 30, "bee")
	s.reconcileVolumes("bee")
	spec := containerSpec(&blixardv1.ContainerImage{Reference: "web"})
	spec.Volumes = []*blixardv1.VolumeMount{{Volume: "data", MountPoint: "/data"}}
	spec.DeleteAfterEnd = true
	s.runVM("app", spec)
	s.runVM("db", imageSpec())
	s.takeSnapshot("snap", "db")
	own := fileNamed("1").Digest
	other := s.addFile("2").Digest
	s.accept(&logv1.TagImageOp{Digest: own, Name: "site"})
	patchTags := func(kind logv1.Kind, name string) proto.Message { return &logv1.PatchTagsOp{Kind: kind, Name: name} }
	ops := []proto.Message{
		patchTags(logv1.Kind_KIND_VM, "app"), patchTags(logv1.Kind_KIND_VOLUME, "data"), patchTags(logv1.Kind_KIND_SNAPSHOT, "snap"), patchTags(logv1.Kind_KIND_IMAGE, own),
		&logv1.PowerOp{Name: "app"}, &logv1.CreateSnapshotOp{Vm: "db"}, &logv1.DeleteSnapshotOp{Name: "snap"},
		&logv1.GrowVolumeOp{Name: "data"}, &logv1.DeleteVolumeOp{Name: "data"}, &logv1.SetCopyCountOp{Name: "data"}, &logv1.RecoverVolumeOp{Name: "data"},
		&logv1.RepairVolumeOp{Name: "data"},
		&logv1.CreateVMOp{Name: "mine", Spec: specWithVolumes("data")},
		&logv1.DeleteImageOp{Name: "web"}, &logv1.TagImageOp{Digest: own, Name: "renamed"}, &logv1.TagImageOp{Digest: other, Name: "site"}, &logv1.TagImageOp{Digest: other, Name: "web"},
		&logv1.AddContainerOp{Digest: other, Container: &logv1.ContainerConfig{References: []string{"web:latest"}}},
		&logv1.AddContainerOp{Digest: own, Container: &logv1.ContainerConfig{Command: []string{"/evil"}}},
		&logv1.PutSecretOp{Name: "password", Replace: true},
	}
	for _, reaches := range []bool{false, true} {
		for _, name := range []string{"app", "db"} {
			vm := copyVM(s.VM(name))
			vm.Spec = clone(vm.Spec)
			vm.Spec.Secrets = []*blixardv1.SecretMount{{Secret: "password"}}
			if reaches {
				vm.Spec.Devices = []*blixardv1.DeviceRequest{{}}
			}
			s.lastTx().putRecord(vmKey(name), vm)
		}
		for _, op := range ops {
			if got := access.RightFor(s, commandOf(op)); (got == access.ReachHost) != reaches {
				t.Errorf("%T{%[1]v} requires %s if the VM reaches its host: %v", op, got, reaches)
			}
		}
	}
	same := &logv1.AddContainerOp{Digest: own, Container: &logv1.ContainerConfig{References: []string{"web:latest", "mine:latest"}, Command: []string{"/web"}}}
	wantEqual(t, access.RightFor(s, commandOf(same)), access.Edit)
}

func TestEditorPreparesNoVMForAnAdmin(t *testing.T) {
	s := equippedScene(t)
	s.accept(&logv1.SetHostKeyOp{Key: &logv1.HostKey{Vm: "db", PublicKey: "public", Encrypted: []byte("x")}})
	probing := func(host string) *logv1.Command {
		return commandOf(&logv1.CreateVMOp{Name: "web", Spec: &blixardv1.VMSpec{
			Interfaces: []*blixardv1.Interface{{Address: "10.1.2.3"}}, Health: &blixardv1.Health{Probe: &blixardv1.Health_Http{Http: &blixardv1.HTTPProbe{Host: host}}}}})
	}
	for _, cmd := range []*logv1.Command{
		commandOf(&logv1.CreateVMOp{Name: "db"}), commandOf(&logv1.CloneSnapshotOp{Vm: "db"}), probing("169.254.169.254"), probing("10.0.0.1"),
		withTagChange(&logv1.CreateVMOp{Name: "web"}, &logv1.TagChange{Annotations: map[string]string{"blixard/deploy": "{}"}}),
	} {
		if got := access.RightFor(s, cmd); got != access.ReachHost {
			t.Errorf("%v requires %s", cmd, got)
		}
	}
	wantEqual(t, access.RightFor(s, probing("10.1.2.3")), access.Edit)
}

func TestEditorOverstepsNotInSeveralChanges(t *testing.T) {
	s := equippedScene(t)
	at := func(address string) *blixardv1.VMSpec {
		return &blixardv1.VMSpec{
			Interfaces: []*blixardv1.Interface{{Address: address}}, Health: &blixardv1.Health{Probe: &blixardv1.Health_Http{Http: &blixardv1.HTTPProbe{Host: "10.1.2.3"}}}}
	}
	for _, name := range []string{"web", "approved", "app"} {
		s.runVM(name, imageSpec())
	}
	put := func(name string, spec, earlier *blixardv1.VMSpec) {
		vm := copyVM(s.VM(name))
		vm.Spec = spec
		vm.WrittenSpec = spec
		s.lastTx().putRecord(vmKey(name), vm)
		s.lastTx().setHistory(name, []*logv1.Generation{{Spec: earlier}})
	}
	put("web", at("10.1.2.3"), at("10.1.2.4"))
	put("approved", at("10.1.2.4"), at("10.1.2.4"))
	put("app", &blixardv1.VMSpec{Devices: []*blixardv1.DeviceRequest{{}}}, &blixardv1.VMSpec{Secrets: []*blixardv1.SecretMount{{Secret: "earlier"}}})
	for op, want := range map[proto.Message]access.Right{
		&logv1.UpdateVMOp{Name: "web", Spec: at("10.1.2.4")}:                                                        access.ReachHost,
		&logv1.UpdateVMOp{Name: "web", Merge: true, Spec: &blixardv1.VMSpec{Interfaces: at("10.1.2.4").Interfaces}}: access.ReachHost,
		&logv1.RollbackVMOp{Name: "web"}:                                                                            access.ReachHost,
		&logv1.PutSecretOp{Name: "earlier", Replace: true}:                                                          access.ReachHost,
		&logv1.UpdateVMOp{Name: "approved", Merge: true, Spec: &blixardv1.VMSpec{Priority: 1}}:                      access.Edit,
		&logv1.RollbackVMOp{Name: "approved"}:                                                                       access.Edit,
	} {
		if got := access.RightFor(s, commandOf(op)); got != want {
			t.Errorf("%T{%[1]v} requires %s", op, got)
		}
	}
}

func TestEvictionOfAHostFromABackupReplacesTheKeysOnce(t *testing.T) {
	s := votingScene(t, "ant")
	s.accept(nodeOp("bee", false, true))
	s.accept(nodeOp("cat", false, true))
	s.index += RestoreGap - 1
	wantAccepted(t, s.apply(&logv1.RestoreOp{NodeId: s.id("ant"), Node: nodeOp("ant", true, true)}))
	s.accept(evictCmd("bee", false))
	wantEqual(t, member.AreKeysExposed(s.Authority()), true)
	s.accept(&logv1.SetAuthorityOp{Authority: &logv1.Authority{Revision: s.Authority().GetRevision(), SecretId: []byte("new")}})
	s.accept(evictCmd("cat", false))
	wantEqual(t, member.AreKeysExposed(s.Authority()), false)
}
