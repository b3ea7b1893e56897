package mutants

import (
	"net/netip"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/client/deployer"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

var clusterSituations = []Situation{
	reaches(bothVotersGo, sim.Config{Spares: 1},
		"votes: the only voter leaves its vote to a standby server", "votes: a user removes the last server that votes or may vote"),
	reaches(replaceKeysAfterEviction, sim.Config{},
		"secrets: new keys arrive while an evicted server receives the log", "secrets: a value arrives that a retired key has encrypted"),
	reaches(formerHostAsksForSecret, twoHosts, "secrets: a host asks for the secret of a VM that is not placed on it"),
	reaches(editorTrespasses, twoHosts, "access: a name is reserved for a project",
		"access: a range of ports reaches into those of a project", "access: a spec writes the volume of a VM that reaches its host"),
	reaches(stopAllDaemons, sim.Config{Settings: &logv1.Settings{LongLeaseMs: 60_000, MaxVmLeaseMs: 60_000}},
		"networks: a floating address stays on a host from before a restore"),
	reaches(routerReturnsWithoutQuorum, sim.Config{}, "networks: a host without a lease takes a floating address"),
	reaches(acceptClaimedAddress, twoHosts, "networks: an admin accepts a new address of a node"),
	reaches(twoServersLeave, sim.Config{Seed: 2, Servers: 5}, "access: a former server presents its old endorsement"),
	reaches(hostsShareInvitation, sim.Config{Spares: 3}, "access: a machine joins under a name that its invitation lacks"),
}

// The holder of a floating address is the last machine that is on, and its router is down until the address has expired.
func routerReturnsWithoutQuorum(s *sim.Story) {
	holder := addAddress(s)
	s.Wait(5 * time.Second)
	for _, other := range machinesExcept(s, holder) {
		other.PowerOff()
	}
	s.Inject(fault.RouterCrash{Node: holder.Number(), For: 20 * time.Second})

	holds := func() bool { return holder.Floating.Holds(floatingAddress) }
	s.Until("the address has expired", 15*time.Second, func() bool { return !holds() })
	s.Until("the host holds the address again", 30*time.Second, holds)
	s.Heal()
	s.CheckEnd()
}

// A host gets a new address, which the other hosts close to their guests only after an admin has accepted it.
func acceptClaimedAddress(s *sim.Story) {
	claimant := s.Machines[len(s.Machines)-1]
	other := s.Machines[len(s.Machines)-2]
	isClosed := func() bool { return other.Table.Plan.Nodes.Has(netip.MustParsePrefix(world.ClaimedAddress).Addr()) }

	s.Wait(5 * time.Second) // the addresses of a first report need no acceptance
	s.Inject(fault.ClaimAddress{Node: claimant.Number()})
	s.Until("the address is reported", time.Minute, func() bool { return len(s.Newest.Nodes[claimant.ID].UnacceptedAddresses) > 0 })

	requireAnswer(s, &logv1.AcceptAddressesOp{Name: claimant.NodeName, Addresses: []string{world.ClaimedAddress}}, "")
	s.Until("the other host closes the address", time.Minute, isClosed)
}

// Of two voters, one is demoted and the other removed at the same time. A standby server must get the vote.
func bothVotersGo(s *sim.Story) {
	standby := s.Machines[3]
	s.Inject(fault.Substitute{Node: 3, For: 20 * time.Second})
	s.Wait(30 * time.Second)
	s.MustDo(client.Demote, "n3", nil)
	s.Wait(5 * time.Second)

	leader := s.Leader()
	s.Inject(fault.DiskStall{Node: leader.Number(), For: 500 * time.Millisecond})
	s.Submit(client.Announce, "file", nil) // while its entry waits for the disk, the next two commands gather in one batch
	s.Wait(100 * time.Millisecond)
	s.Submit(client.Demote, leader.Name, nil)
	s.Wait(100 * time.Millisecond)
	s.Submit(client.RemoveNode, s.Another(leader).Name, nil)

	s.Until("only the standby server votes", time.Minute, func() bool { return slices.Equal(s.Newest.Meta.Voters, []uint64{standby.ID}) })
	requireAnswer(s, &logv1.RemoveNodeOp{Name: standby.NodeName}, text.OnlyVoter.Name)
}

// An evicted server stays in the Raft configuration while a third one is down. The keys are replaced only afterwards.
func replaceKeysAfterEviction(s *sim.Story) {
	leader := s.Leader()
	evicted := s.Another(leader)
	s.Inject(fault.Crash{Node: s.Another(leader, evicted).Number(), After: 10 * time.Second})
	s.Do(&client.Operation{Verb: client.RemoveLostNode, Name: evicted.Name, Evict: true})

	keys := &logv1.Authority{Revision: s.View().Authority().GetRevision(), SecretId: []byte("new"), RetiredSecretIds: [][]byte{[]byte("old")}}
	requireAnswer(s, &logv1.SetAuthorityOp{Authority: keys}, text.KeysChanged.Name)
	s.Until("the evicted server has left", time.Minute, func() bool { return !hasVote(s, evicted) })
	mustSend(s, &logv1.SetAuthorityOp{Authority: keys})

	requireAnswer(s, &logv1.PutSecretOp{Name: "key", Encrypted: []byte("old value")}, text.KeysChanged.Name)
	mustSend(s, &logv1.PutSecretOp{Name: "key", Encrypted: []byte("new value")})
}

// Both hosts of a move ask for the secret of the VM afterwards. Simulated hosts fetch no values, so the story asks the state.
func formerHostAsksForSecret(s *sim.Story) {
	mustSend(s, &logv1.PutSecretOp{Name: "key", Encrypted: []byte("value")})
	spec := sim.ImageVM()
	spec.Secrets = []*blixardv1.SecretMount{{Secret: "key"}}
	from, to := beginMigrationOf(s, spec)
	awaitMigration(s, logv1.MigrationState_MIGRATION_STATE_DONE)

	uid := s.Newest.VMs["a"].Uid
	require(s, "the new host gets the secret", s.View().MayReadSecret(to.ID, uid, "key"))
	require(s, "the former host does not", !s.View().MayReadSecret(from.ID, uid, "key"))
}

// An editor asks for a name and a port of a project, and for the volume of a VM that has a directory of its host.
func editorTrespasses(s *sim.Story) {
	deployFirst(s, deployer.Source{Replicas: 1, Entangled: true})
	s.UploadImage()
	s.CreateVolume()
	guarded := sim.VolumeVM()
	guarded.Shares = sim.SharingVM().Shares
	s.MustDo(client.Create, "a", guarded)
	stopVM(s)

	send := func(request proto.Message, token string) logv1.ErrorCode {
		op := client.NewOperation(request)
		op.Verb = client.Access
		op.Command.Credential = &logv1.Credential{Key: "key-of-editor", Token: token}
		return s.Do(op).Error.GetCode()
	}
	mustSend(s, &logv1.CreateTokenOp{Hash: "invitation", Kind: logv1.TokenKind_TOKEN_KIND_USER, Name: "editor", Role: logv1.Role_ROLE_EDITOR, LifetimeMs: 60_000})
	send(&logv1.LoginOp{}, "invitation")

	isDenied := func(name string, spec *blixardv1.VMSpec) bool {
		return send(&logv1.CreateVMOp{Name: name, Spec: spec}, "") == logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED
	}
	withPorts := sim.ImageVM()
	withPorts.Interfaces = []*blixardv1.Interface{{Ports: []*blixardv1.PortForward{{HostPort: 8999, GuestPort: 80, Count: 2}}}}
	require(s, "the name is denied", isDenied("forum-thief", sim.ImageVM()))
	require(s, "the ports are denied", isDenied("thief", withPorts))
	require(s, "the volume is denied", isDenied("thief", sim.VolumeVM()))
	require(s, "a plain VM is allowed", !isDenied("honest", sim.ImageVM()))
}
