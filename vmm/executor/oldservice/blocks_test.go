package oldservice

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/durable"
)

// systemctl stands for a systemd that sees drop-ins only after a reload. ROOT/state/UNIT has further properties, and
// the script ROOT/on-reload runs just before a reload takes effect. TestOldServiceStaysBlocked has the real systemd.
const systemctl = `#!/bin/sh
if [ "$1" = daemon-reload ]; then
	[ ! -e "$ROOT/on-reload" ] || . "$ROOT/on-reload"
	find "$ROOT/etc" "$ROOT/module" -name '*.conf' >"$ROOT/loaded" 2>/dev/null
	exit 0
fi
shift 2
for unit; do
	printf '%s\n' LoadState=loaded ActiveState=inactive "FragmentPath=$ROOT/unit"
	echo DropInPaths=$(grep -sF -e "/$unit.d/" -e "/${unit%%@*}@.service.d/" "$ROOT/loaded" | sort)
	cat "$ROOT/state/$unit" 2>/dev/null
	echo
done
`

type rig struct {
	*testing.T
	*Blocks
	root string
}

func newRig(t *testing.T) rig {
	root := t.TempDir()
	r := rig{t, &Blocks{dir: root + "/data/blocked", dropInDir: root + "/etc", clusterID: "ours"}, root}
	r.put("bin/systemctl", systemctl)
	r.put("unit", "[Unit]\nConditionPathExists=/\n")
	t.Setenv("ROOT", root)
	t.Setenv("PATH", root+"/bin:"+os.Getenv("PATH"))
	return r
}

func (r rig) put(name, text string) {
	r.Helper()
	r.succeeds(durable.WriteFileWithParents(filepath.Join(r.root, name), []byte(text), 0o755))
}

func (r rig) succeeds(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

func (r rig) fails(err error, want string) {
	r.Helper()
	if err == nil || !strings.Contains(err.Error()+"; "+advice.RemedyOf(err).String(), want) {
		r.Fatalf("got the error %v, want one with %q", err, want)
	}
}

// only returns the host's only block.
func (r rig) only(wanted ...*blixardv1.BlockedService) *blixardv1.BlockedService {
	r.Helper()
	list, err := r.Keep(r.Context(), wanted)
	if err != nil || len(list) != 1 {
		r.Fatalf("got the blocks %v: %v", list, err)
	}
	return list[0]
}

const mailDir = "/var/lib/microvms/mail"

func mailOf(uid string) *blixardv1.BlockedService {
	return &blixardv1.BlockedService{Directory: mailDir, Vm: "mail", VmUid: uid}
}

func TestClaimFindsServiceThatStartsJustBeforeTheBlock(t *testing.T) {
	r := newRig(t)
	r.put("on-reload", "mkdir -p $ROOT/state; echo ActiveState=activating >$ROOT/state/microvm@mail.service")
	r.fails(r.Claim(t.Context(), mailOf("1-7")), "microvm@mail.service is activating")
}

func TestClaimWaitsForAHelperUnit(t *testing.T) {
	r := newRig(t)
	r.put("state/microvm-tap-interfaces@mail.service", "ActiveState=active\n")
	err := r.Claim(t.Context(), mailOf("1-7"))
	r.fails(err, "microvm-tap-interfaces@mail.service is active")
	r.fails(err, "systemctl stop microvm@mail.service")
}

func TestEnabledServiceIsOffOnlyWhileItIsBlocked(t *testing.T) {
	r := newRig(t)
	r.put("state/microvm@mail.service", "WantedBy=microvms.target\n")
	r.fails(CheckOff(t.Context(), mailDir), "is enabled")

	r.succeeds(r.Claim(t.Context(), mailOf("1-7")))
	r.succeeds(CheckOff(t.Context(), mailDir))

	r.succeeds(r.Lift(t.Context(), "microvm@mail", "1-7"))
	r.fails(CheckOff(t.Context(), mailDir), "is enabled")
	if left, _ := filepath.Glob(r.dropInDir + "/*"); len(left) > 0 {
		t.Errorf("these files are left: %q", left)
	}
}

func TestClaimNeedsTheModuleIfDropInsCanNotBeWritten(t *testing.T) {
	r := newRig(t)
	r.put("etc", "a file, so that even root can create nothing below it")
	r.fails(r.Claim(t.Context(), mailOf("1-7")), "newest module services.blixard")

	for _, prefix := range unitPrefixes {
		unit := prefix + ".service"
		name := "%i"
		if !strings.HasSuffix(prefix, "@") {
			unit = prefix + "mail.service"
			name = "mail"
		}
		r.fails(r.Claim(t.Context(), mailOf("1-7")), prefix+"mail.service can't be blocked")

		r.put("module/"+unit+".d/module.conf", "[Unit]\nConditionPathExists=!"+r.dir+"/"+name+"\n")
		r.succeeds(reloadUnits(t.Context()))
	}
	r.succeeds(r.Claim(t.Context(), mailOf("1-7")))
}

func TestModuleHasEachUnit(t *testing.T) {
	module, err := os.ReadFile("../../../nixflake/modules/host/block.nix")
	for _, prefix := range unitPrefixes {
		if !strings.Contains(string(module), `"`+prefix) {
			t.Errorf("block.nix lacks %s (%v)", prefix, err)
		}
	}
}

func TestClaimFailsIfALaterDropInResetsTheConditions(t *testing.T) {
	r := newRig(t)
	r.put("etc/microvm@mail.service.d/zzz.conf", "[Unit]\nConditionHost = \n")
	r.fails(r.Claim(t.Context(), mailOf("1-7")), "resets its conditions")
}

func TestClaimRepeatsAReloadThatHasFailed(t *testing.T) {
	r := newRig(t)
	r.put("on-reload", "exit 1")
	r.fails(r.Claim(t.Context(), mailOf("1-7")), "daemon-reload")
	r.put("on-reload", "")
	r.succeeds(r.Claim(t.Context(), mailOf("1-7")))
}

func TestLateLiftLeavesTheBlockOfANewTakeOver(t *testing.T) {
	r := newRig(t)
	r.succeeds(r.Claim(t.Context(), mailOf("1-7")))
	r.succeeds(r.Claim(t.Context(), mailOf("1-9")))
	r.only(mailOf("1-7")) // a late request of a server

	r.fails(r.Lift(t.Context(), "microvm@mail", "1-7"), "has just taken")
	if block := r.only(); block.VmUid != "1-9" || block.Ineffective != "" {
		t.Errorf("got %v", block)
	}
}

func TestBlockOutlastsTheDataDirectory(t *testing.T) {
	r := newRig(t)
	r.succeeds(r.Claim(t.Context(), mailOf("1-7")))
	r.succeeds(os.RemoveAll(r.dir))
	if block := r.only(); block.Service != "microvm@mail" || block.Ineffective != "" {
		t.Errorf("got %v", block)
	}

	// The VM may still run in the cluster that the host has left.
	r.clusterID = "another"
	r.fails(r.Lift(t.Context(), "microvm@mail", "1-7"), "of another cluster")
}

func TestKeepBlocksAServiceThatRunsAndReportsIt(t *testing.T) {
	r := newRig(t)
	r.put("state/microvm@mail.service", "ActiveState=active\n")
	if block := r.only(mailOf("1-7")); block.Ineffective != "" || !strings.Contains(block.Active, "is active") {
		t.Errorf("got %v", block)
	}
}

func TestFileOfAUserDoesNotHideTheBlocks(t *testing.T) {
	r := newRig(t)
	r.put("data/blocked/wiki", "")
	if block := r.only(mailOf("1-7")); block.Service != "microvm@mail" || block.Ineffective != "" {
		t.Errorf("got %v", block)
	}

	r.succeeds(r.Lift(t.Context(), "microvm@mail", "1-7"))
	if left, _ := filepath.Glob(r.dir + "/*"); len(left) != 1 || filepath.Base(left[0]) != "wiki" {
		t.Errorf("these files are left: %q", left)
	}
}

func TestNameStaysTextInTheFilesOfABlock(t *testing.T) {
	r := newRig(t)
	const dir = "/srv/a %i\n[Service]"
	r.succeeds(r.Claim(t.Context(), &blixardv1.BlockedService{Directory: dir, Vm: "a", VmUid: "1-7"}))

	block := r.only()
	text, err := os.ReadFile(r.dropInOf(block.Service + ".service"))
	if block.Directory != dir || strings.Count(string(text), "\n") != 4 {
		t.Errorf("got %v with the drop-in %s (%v)", block, text, err)
	}
}

func TestBlockOfAnotherClusterIsClaimedOnlyAfterItsFilesAreDeleted(t *testing.T) {
	r := newRig(t)
	r.succeeds(r.Claim(t.Context(), mailOf("1-7")))
	r.succeeds(r.Claim(t.Context(), &blixardv1.BlockedService{Directory: "/var/lib/microvms/webmail", Vm: "webmail", VmUid: "1-8"}))
	r.clusterID = "another"

	_, err := r.Keep(t.Context(), []*blixardv1.BlockedService{mailOf("1-2")})
	r.succeeds(err)
	refusal := r.Claim(t.Context(), mailOf("1-3"))
	r.fails(refusal, "of another cluster")

	_, patterns, _ := strings.Cut(refusal.Error(), ", delete ")
	for pattern := range strings.SplitSeq(strings.Replace(patterns, " and ", ", ", 1), ", ") {
		files, _ := filepath.Glob(pattern)
		for _, file := range files {
			r.succeeds(os.Remove(file))
		}
	}
	if left, _ := filepath.Glob(r.dropInOf("*")); len(left) != len(unitPrefixes) {
		t.Errorf("want only the drop-ins of webmail, and these are left: %q", left)
	}
	r.succeeds(r.Claim(t.Context(), mailOf("1-3")))
}
