package ruleset

import (
	"net/netip"
	"os/exec"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/testtier"
)

// Each case has forward rules before the policy drop, for nft or as arguments of iptables. The kernel is the judge of each
// certain prediction: a real client connects to port 8080 of the host, which leads to port 80 of a guest.
func TestPredictionMatchesKernel(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	const either = Passes | Dropped
	for _, c := range []struct {
		rules            string
		stranger, anyone Fate
	}{
		{"tcp dport 8080 accept", Dropped, Dropped},
		{"tcp dport { 22, 80 } log accept", Passes, Passes},
		{"udp dport 80 accept", Dropped, Dropped},
		{"tcp dport { 70-79, 81-90 } accept", Dropped, Dropped},
		{"tcp dport { 22, 80-65535 } accept", Passes, Passes},
		{"tcp dport != 70-80 accept", Dropped, Dropped},
		{"tcp dport < 80 drop; tcp dport > 80 drop; accept", Passes, Passes},
		{"ip daddr . tcp dport { 10.210.0.2 . 80 } accept", Passes, Passes},
		{"ip daddr 10.208.0.0/14 iif eth0 accept", Passes, Passes},
		{"meta l4proto tcp ct original proto-dst 8080 accept", Passes, Passes},
		{"ct original ip daddr 192.0.2.9 accept", Dropped, Dropped},
		{"ct status dnat limit rate 10/second accept", Passes, Passes},
		{"ct state vmap { established : accept, invalid : drop }", Dropped, Dropped},
		{"ct state vmap { new : jump empty }; accept", Passes, Passes},
		{"goto empty; accept", Dropped, Dropped},
		{"oifname { docker0, wg0 } accept", Dropped, Dropped},
		{"tcp flags & (syn | ack) == syn reject; accept", Dropped, Dropped},
		{"ip saddr { 10.0.0.0/8, 172.16.0.1 } accept", Dropped, either},
		{"ip saddr 198.51.100.7 drop; accept", Passes, either},
		{"iifname vpn0 meta mark set 1; meta mark 1 accept", Dropped, Dropped},
		{"meta mark set 1; meta mark 1 accept", either, either},
		{"rt mtu 1500 accept", either, either},
		{"rt mtu 1500 tcp dport 22 accept", Dropped, Dropped},
		{"-o blx+ -p tcp -m conntrack --ctorigdstport 8080 -j ACCEPT", Passes, Passes},
		{"-p tcp -m conntrack --ctorigdstport 80:90 -j ACCEPT", Dropped, Dropped},
		{"-m conntrack --ctstate DNAT -m comment --comment published -j ACCEPT", Passes, Passes},
		{"-m state --state ESTABLISHED -j ACCEPT; -m conntrack --ctdir REPLY -j ACCEPT", Dropped, Dropped},
		{"-p tcp -m multiport --dports 22,70:90 -j ACCEPT", Passes, Passes},
		{"-p tcp -m multiport ! --dports 22,80 -j ACCEPT", Dropped, Dropped},
		{"-j LOG; -p tcp --syn --dport 80 -j REJECT; -j ACCEPT", Dropped, Dropped},
		{"-m recent --set; -m recent --update --seconds 30 --hitcount 6 -j DROP; -j ACCEPT", Passes, either},
	} {
		t.Run(c.rules, func(t *testing.T) {
			t.Parallel()
			client, host := newHost(t, c.rules)
			for fromStranger, want := range map[bool]Fate{true: c.stranger, false: c.anyone} {
				if got := predict(t, host, fromStranger); got != want {
					t.Errorf("from a stranger: %v: the fate is %02b, want %02b", fromStranger, got, want)
				}
			}

			timeout := map[Fate]time.Duration{Passes: time.Minute, Dropped: 100 * time.Millisecond}
			if c.stranger == either {
				return
			}
			conn, err := client.Dial("tcp", nil, "192.0.2.1:8080", timeout[c.stranger])
			if err == nil {
				conn.Close()
			}
			if (err == nil) != (c.stranger == Passes) {
				t.Errorf("the real connection has the result %v", err)
			}
		})
	}
}

const uplinkIndex = 50

func newHost(t *testing.T, rules string) (client, host *netnstest.Namespace) {
	for _, program := range []string{"nft", "iptables-nft"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("there is no %s: run scripts/setup", program)
		}
	}

	client = netnstest.New(t)
	host = netnstest.New(t)
	guest := netnstest.New(t)
	host.Run(`ip link add eth0 index %d up type veth peer name eth0 netns %s; ip addr add 192.0.2.1/24 dev eth0
		ip link add blxa up type veth peer name eth0 netns %s; ip addr add 10.210.0.1/24 dev blxa
		echo 1 >/proc/sys/net/ipv4/ip_forward
		nft 'table ip nat { chain in { type nat hook prerouting priority 0; tcp dport 8080 dnat to 10.210.0.2:80; }; }'`,
		uplinkIndex, client.Path(), guest.Path())
	client.Run("ip link set eth0 up; ip addr add 192.0.2.100/24 dev eth0")
	guest.Run("ip link set eth0 up; ip addr add 10.210.0.2/24 dev eth0; ip route add default via 10.210.0.1")
	guest.Listen(":80")

	if strings.HasPrefix(rules, "-") {
		host.Run("iptables-nft -P FORWARD DROP%s", strings.ReplaceAll("; -i blxa -j ACCEPT;"+rules, ";", "; iptables-nft -A FORWARD "))
	} else {
		host.Run("nft 'table inet own { chain empty { }; "+
			"chain forward { type filter hook forward priority 0; policy drop; iifname blxa accept; %s; }; }'", rules)
	}
	return client, host
}

func predict(t *testing.T, host *netnstest.Namespace, fromStranger bool) (fate Fate) {
	err := host.Do(func() error {
		rules, err := Read("")
		if err != nil {
			return err
		}
		fate, _ = rules.Predict(Packet{
			Hook: unix.NF_INET_FORWARD, Protocol: unix.IPPROTO_TCP, In: "eth0", InIndex: uplinkIndex, Out: "blx*", IsTranslated: true,
			Asked: netip.MustParseAddrPort("192.0.2.1:8080"), To: netip.MustParseAddrPort("10.210.0.2:80"), FromStranger: fromStranger,
		})
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return fate
}
