package specfile

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestParseSecretAcceptsDockerAndPodman(t *testing.T) {
	for text, want := range map[string]*blixardv1.SecretMount{
		"db": {Secret: "db"},
		"source=db,target=pw,uid=70,gid=71,mode=0400": {Secret: "db", Path: "pw", Uid: 70, Gid: 71, Mode: "0400"},
		"target=/etc/pw,src=db":                       {Secret: "db", Path: "/etc/pw"},
		"db,type=mount":                               {Secret: "db"},
		"db,type=env":                                 {Secret: "db", Variable: "db"},
		"db,target=PW,type=env":                       {Secret: "db", Variable: "PW"},
	} {
		if got, err := ParseSecret(text); err != nil || !proto.Equal(got, want) {
			t.Errorf("%s: %v, %v", text, got, err)
		}
	}
	for _, text := range []string{"", "target=pw", "db,source=other", "db,type=file", "db,uid=www", "db,ro", "db,target=", "PASSWORD=hunter2"} {
		if got, err := ParseSecret(text); err == nil || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s: %v, %v", text, got, err)
		}
	}
}
