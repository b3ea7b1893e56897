package cluster

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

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

func TestFullStateRefusesOnlyGrowth(t *testing.T) {
	s := singleNodeScene(t)
	admin := s.newUser("ann", logv1.Role_ROLE_ADMIN)
	first := createOp("a", 64, 1)
	s.requestBy(admin, first)
	s.resourceBytes = 1 << 30
	second := createOp("b", 64, 1)
	second.Credential = admin
	if err := s.Apply(s.Revision()+1, 1, second).Error; err.GetCode() != logv1.ErrorCode_ERROR_CODE_EXHAUSTED || s.VM("b") != nil {
		t.Errorf("a new VM: %v", err)
	}
	if err := s.CheckQuota(first); err != nil {
		t.Errorf("a repeated request: %v", err)
	}
	growing := strings.Fields(`create_vm update_vm rollback_vm build_vm set_host_key create_snapshot
		clone_snapshot restore_snapshot create_volume create_network tag_image add_container put_secret stage_volumes restore_backup`)
	ops := first.ProtoReflect().Descriptor().Oneofs().ByName("op").Fields()
	for i := range ops.Len() {
		cmd := &logv1.Command{Credential: admin}
		name := string(ops.Get(i).Name())
		cmd.ProtoReflect().Mutable(ops.Get(i))
		if err := s.CheckQuota(cmd); (err != nil) != slices.Contains(growing, name) {
			t.Errorf("%s: %v", name, err)
		}
	}
	one := map[string]string{"a": "b"}
	for tags, refused := range map[*logv1.TagChange]bool{{Labels: one}: true, {Annotations: one}: true, {RemoveAnnotations: []string{"a"}}: false} {
		if err := s.CheckQuota(&logv1.Command{Credential: admin, Tags: tags, Op: &logv1.Command_PatchTags{}}); (err != nil) != refused {
			t.Errorf("%v: %v", tags, err)
		}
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
