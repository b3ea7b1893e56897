package check

import (
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestRepeatedJoinIsRefusedOnlyUnderAnotherName(t *testing.T) {
	member := &logv1.Node{Name: "n2"}
	exists := func(reason *text.Template) *logv1.Error {
		return &logv1.Error{Code: logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, Reason: reason.Name}
	}

	for _, c := range []struct {
		name      string
		op        *logv1.AddNodeOp
		err       *logv1.Error
		wantAlarm bool
	}{
		{"accepted", &logv1.AddNodeOp{Name: "n2"}, nil, false},
		{"refused under another name", &logv1.AddNodeOp{Name: "n3"}, exists(text.JoinedUnderOtherName), false},
		{"refused although any name would do", &logv1.AddNodeOp{Name: "n3", AnyName: true}, exists(text.JoinedUnderOtherName), true},
		{"refused for its own address", &logv1.AddNodeOp{Name: "n2"}, exists(text.NodeAddressInUse), true},
		{"refused for its invitation", &logv1.AddNodeOp{Name: "n2"}, &logv1.Error{Reason: text.TokenInvalid.Name}, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			model := newEnv(t).access.model
			model.checkRepeatedJoin(member, c.op, c.err)
			if hasAlarm := model.w.Failure != nil; hasAlarm != c.wantAlarm {
				t.Errorf("%v with the answer %v: alarm is %t, want %t", c.op, c.err, hasAlarm, c.wantAlarm)
			}
		})
	}
}
