package vm

import (
	"regexp"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/core/text"
)

func TestMissingHostPortsGetFreeOnes(t *testing.T) {
	free := &draft.Ports{IsPublished: func(first, count uint32) bool { return first+count > 61500 }}
	got := strings.Join(withHostPorts(strings.Fields("80 53/udp :81 0:82 127.0.0.1::83 [::1]::84 90-91 8080:80 [::1]:8080:80"), free), " ")
	if want := "P:80 P:53/udp P:81 P:82 127.0.0.1:P:83 [::1]:P:84 P-P:90-91 8080:80 [::1]:8080:80"; regexp.MustCompile(`61[0-4]\d\d`).ReplaceAllString(got, "P") != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestAdviceFitsReasonOfHost(t *testing.T) {
	for reason, want := range map[*text.Template]string{
		text.HostMemory: "--memory, or", text.HostMemoryOnly: "--memory", text.HostCPUs: "--cpus, or", text.HostCPUsOnly: "--cpus",
		text.HostDisk: "volume prune", text.HostDiskOnly: "--size", text.HostDiskNearlyFull: "image prune", text.HostPortTaken: "another port",
		text.HostLacksLabel: "--require", text.HostCordoned: "uncordon", text.HostHasNoKVM: "qemu", text.HostNotHeard: "state of the hosts",
	} {
		if why := text.Sentence(reason.With("1", "2")); !strings.Contains(adviseOnRejections(why), want) {
			t.Errorf("%s: got %q, want %s", why, adviseOnRejections(why), want)
		}
	}
}

func TestAdviceForExistingVMNamesUpdateForEachFlag(t *testing.T) {
	for _, r := range remedies {
		got := adviseUpdate("db", r.advice)
		if strings.Contains(regexp.MustCompile(`'blixard (vm update db|create) [^']+'`).ReplaceAllString(got, ""), "--") {
			t.Errorf("%s: got %q", r.reason, got)
		}
	}
}
