package cluster

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestQuotaDependsOnTheRole(t *testing.T) {
	s := singleNodeScene(t)
	editor := s.newUser("ann", logv1.Role_ROLE_EDITOR)
	admin := s.newUser("bob", logv1.Role_ROLE_ADMIN)
	for i, c := range []struct {
		by      *logv1.Credential
		bytes   int
		refusal string
	}{
		{editor, 128<<20 - 1, ""}, {editor, 128 << 20, "128 editor 128"}, {editor, 130 << 20, "130 editor 128"},
		{admin, 256<<20 - 1, ""}, {admin, 256 << 20, "256 admin 256"}, {nil, 1 << 30, ""},
	} {
		s.resourceBytes = c.bytes
		cmd := &logv1.Command{Credential: c.by, Op: &logv1.Command_CreateVolume{}}
		if err := s.CheckQuota(cmd); strings.Join(err.GetArgs(), " ") != c.refusal {
			t.Errorf("case %d: %v", i, err)
		}
	}
}

// fullScene returns a scene whose state exceeds every quota, and the credential of an admin.
func fullScene(t *testing.T) (*scene, *logv1.Credential) {
	s := singleNodeScene(t)
	admin := s.newUser("ann", logv1.Role_ROLE_ADMIN)
	s.resourceBytes = 1 << 30
	return s, admin
}

func TestFullStateCreatesNoVM(t *testing.T) {
	s, admin := fullScene(t)
	create := createCmd("web", processSpec())
	create.Credential = admin

	// The size of the state is forged, so the entry bypasses the scene and its invariants.
	response := s.Apply(s.Revision()+1, s.term, create)
	wantFields(t, response, fields{"Error.Code": codeExhausted})
	wantEqual(t, s.VM("web"), nil)
}

func TestFullStateStillAnswersARepeatedRequest(t *testing.T) {
	s := singleNodeScene(t)
	create := createCmd("web", processSpec())
	wantAccepted(t, s.requestBy(s.newUser("ann", logv1.Role_ROLE_ADMIN), create))

	s.resourceBytes = 1 << 30
	wantErrorReason(t, s.CheckQuota(create), "")
}

func TestFullStateRefusesOnlyGrowth(t *testing.T) {
	growing := strings.Fields(`create_vm update_vm rollback_vm build_vm set_host_key create_snapshot
		clone_snapshot restore_snapshot create_volume create_network tag_image add_container put_secret stage_volumes restore_backup`)
	s, admin := fullScene(t)

	ops := new(logv1.Command).ProtoReflect().Descriptor().Oneofs().ByName("op").Fields()
	for i := range ops.Len() {
		name := string(ops.Get(i).Name())
		cmd := &logv1.Command{Credential: admin}
		cmd.ProtoReflect().Mutable(ops.Get(i))
		wantRule(t, "a full state refuses "+name, s.CheckQuota(cmd) != nil, slices.Contains(growing, name))
	}
}

func TestFullStateRefusesOnlyNewTags(t *testing.T) {
	for _, c := range []struct {
		name       string
		change     *logv1.TagChange
		wantReason string // empty if the change is accepted
	}{
		{"a new label is refused", &logv1.TagChange{Labels: map[string]string{"a": "b"}}, text.StateFull.Name},
		{"a new annotation is refused", &logv1.TagChange{Annotations: map[string]string{"a": "b"}}, text.StateFull.Name},
		{"a removal is accepted", &logv1.TagChange{RemoveAnnotations: []string{"a"}}, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			s, admin := fullScene(t)
			cmd := &logv1.Command{Credential: admin, Tags: c.change, Op: &logv1.Command_PatchTags{}}
			wantErrorReason(t, s.CheckQuota(cmd), c.wantReason)
		})
	}
}

func TestDeletedVMReturnsItsQuota(t *testing.T) {
	s := singleNodeScene(t)
	before := s.resourceBytes
	s.request(createOp("a", 64, 1))
	s.request(&logv1.Command{Tags: &logv1.TagChange{Annotations: map[string]string{"a": "b"}},
		Op: &logv1.Command_PatchTags{PatchTags: &logv1.PatchTagsOp{Kind: logv1.Kind_KIND_VM, Name: "a"}}})
	want := proto.Size(s.VM("a")) + proto.Size(s.diskOf("a", "directory"))
	if got := s.resourceBytes - before; got != want || want == 0 {
		t.Errorf("the VM uses %d bytes, want %d", got, want)
	}
	s.now += 3600e9 // the answers expire, and leave a floor
	s.request(&logv1.DeleteVMOp{Name: "a"})
	if s.resourceBytes != before {
		t.Errorf("%d bytes are used, want %d", s.resourceBytes, before)
	}
}

func TestLargeAnswersAreForgottenEarlier(t *testing.T) {
	s := singleNodeScene(t)
	remember := func(user string, n int, resp *logv1.Response) (kept int) {
		var all []*logv1.Command
		for i := range n {
			all = append(all, &logv1.Command{Principal: user, RequestId: idOf(0, i)})
			s.lastTx().rememberAnswer(all[i], resp)
			s.Apply(s.Revision()+1, 1, &logv1.Command{Op: &logv1.Command_Place{}})
		}
		return len(slices.DeleteFunc(all, func(cmd *logv1.Command) bool { return s.Answer(cmd) == nil }))
	}
	remember("quiet", 1000-s.answerCount, &logv1.Response{})
	// Each of these counts 1000 times, so 199 of them reach the limit exactly.
	if kept := remember("busy", 210, vmResponse(&logv1.VM{Name: strings.Repeat("x", 999<<10)})); kept != 199 || s.answerCount != 200_000 {
		t.Errorf("%d large answers are kept, and all count as %d", kept, s.answerCount)
	}
}
