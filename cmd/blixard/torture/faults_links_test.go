package torture_test

import (
	"fmt"
	"strings"
	"time"
)

// drop calls beginDropping for as long as the fault lasts.
func (s *strike) drop(rules ...string) {
	stop := s.beginDropping(fmt.Sprint("fault", s.fault.Seed), rules...)
	s.last()
	stop()
}

// beginDropping makes the switch drop the frames that match any of some rules. Each fault has a table
// of its own, and the rules name ports, so they outlast a power cut of a machine.
func (r *tortureRun) beginDropping(table string, rules ...string) (stop func()) {
	r.rig.LAN.Run("nft -f - <<END\ntable bridge %s {\nchain frames {\ntype filter hook forward priority 0\n%s drop\n}\n}\nEND",
		table, strings.Join(rules, " drop\n"))
	return func() { r.rig.LAN.Run("nft delete table bridge %s", table) }
}

// framesFrom and framesTo return parts of rules.
func framesFrom(machines ...*tortureMachine) string { return "iifname " + portSet(machines) }
func framesTo(machines ...*tortureMachine) string   { return "oifname " + portSet(machines) }

func portSet(machines []*tortureMachine) string {
	var ports []string
	for _, m := range machines {
		ports = append(ports, m.port)
	}
	return "{ " + strings.Join(ports, ", ") + " } "
}

// isolate also cuts a machine off from the client.
func isolate(s *strike) {
	s.describe("%s", s.victim().Name)
	s.drop(framesFrom(s.victim()), framesTo(s.victim()))
}

// partition divides the machines into two groups. The client reaches both.
func partition(s *strike) {
	size := 1 + s.random.IntN(len(s.candidates)-1)
	s.separate(s.candidates[:size], s.candidates[size:])
}

// cutLink separates two machines, which both reach all others.
func cutLink(s *strike) { s.separate(s.candidates[:1], s.candidates[1:2]) }

func (s *strike) separate(these, those []*tortureMachine) {
	s.describe("%s from %s", namesOfMachines(these), namesOfMachines(those))
	s.drop(framesFrom(these...)+framesTo(those...), framesFrom(those...)+framesTo(these...))
}

func cutIncoming(s *strike) {
	s.describe("to %s", s.victim().Name)
	s.drop(framesTo(s.victim()))
}

func cutOutgoing(s *strike) {
	s.describe("from %s", s.victim().Name)
	s.drop(framesFrom(s.victim()))
}

// cutAllLinks imitates a switch that reboots.
func cutAllLinks(s *strike) {
	s.describe("the whole switch")
	s.drop(framesFrom(s.machines...), framesTo(s.machines...))
}

func lossyLink(s *strike) {
	percent := pick(s.random, []int{2, 10, 30})
	s.describe("%s loses %d%% of its frames", s.victim().Name, percent)
	s.drop(lossRules(s.victim(), percent)...)
}

// lossRules match a random share of the frames from and to a machine.
func lossRules(m *tortureMachine, percent int) []string {
	sometimes := fmt.Sprintf("numgen random mod 100 < %d", percent)
	return []string{framesFrom(m) + sometimes, framesTo(m) + sometimes}
}

// slowLink limits the link of a machine in each direction, until the fault ends or the machine boots again.
func slowLink(s *strike) {
	m := s.victim()
	if !m.linkRateInUse.TryLock() {
		return
	}
	defer m.linkRateInUse.Unlock()

	rate := pick(s.random, []string{"256kbit", "1mbit", "4mbit"})
	limit := "root tbf rate " + rate + " burst 32k latency 200ms"
	network := m.network()
	if _, err := network.Try("tc qdisc add dev eth0 %s", limit); err != nil {
		s.say("%v", err) // the machine is getting a new link
		return
	}
	s.describe("%s has %s", m.Name, rate)

	// A boot replaces the link, and then the following commands fail.
	_, _ = s.rig.LAN.Try("tc qdisc add dev %s %s", m.port, limit)
	s.last()
	_, _ = s.rig.LAN.Try("tc qdisc delete dev %s root", m.port)
	_, _ = network.Try("tc qdisc delete dev eth0 root")
}

// delayLink makes each round trip to a machine longer. The longest delay exceeds the time between two renewals of a lease.
func delayLink(s *strike) {
	delay := pick(s.random, []time.Duration{50 * time.Millisecond, 300 * time.Millisecond, 1200 * time.Millisecond})
	undo, err := s.rig.LAN.Delay(s.rig.Number(s.victim().Node), delay)
	if err != nil {
		s.say("%v", err) // the machine has a delay already, or is getting a new link
		return
	}
	defer undo()

	s.describe("the frames to %s take %v", s.victim().Name, delay)
	s.last()
}
