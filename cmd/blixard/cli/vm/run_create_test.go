package vm

import (
	"regexp"
	"strings"
	"testing"

	"github.com/blixard/blixard/core/text"
)

func TestAdviceFitsReasonOfHost(t *testing.T) {
	for reason, want := range map[*text.Template]string{
		text.HostMemory: "--memory, or", text.HostMemoryOnly: "--memory", text.HostCPUs: "--cpus, or", text.HostCPUsOnly: "--cpus",
		text.HostDisk: "volume prune", text.HostDiskOnly: "--size", text.HostDiskNearlyFull: "image prune", text.HostPortTaken: "another port",
		text.HostLacksLabel: "--require", text.HostCordoned: "uncordon", text.HostHasNoKVM: "qemu", text.HostNotResponding: "state of the hosts",
	} {
		if got := adviseRun([]string{reason.Name}); !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %s", reason.Name, got, want)
		}
	}
}

func TestAdviceForExistingVMNamesUpdateForEachFlag(t *testing.T) {
	for _, r := range remedies {
		got := adviseUpdate("db", []string{r.obstacle.Name})
		if strings.Contains(regexp.MustCompile(`'blixard (vm update db|create) [^']+'`).ReplaceAllString(got, ""), "--") {
			t.Errorf("%s: got %q", r.obstacle.Name, got)
		}
	}
}
