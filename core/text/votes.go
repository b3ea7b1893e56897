package text

// The sentences about the votes of servers.
var (
	DemoteHost        = define("DemoteHost", "%[1]s is not a server, so it has no vote", "'blixard node list' shows the servers")
	DemoteLosesQuorum = define("DemoteLosesQuorum",
		"without the vote of %[1]s, the cluster would have no quorum: only %[2]s of the %[3]s other voters would respond",
		"start %[4]s, or take its vote first: blixard node demote %[4]s")
	DemoteRequested    = define("DemoteRequested", "the server shall not vote, until it is promoted", "")
	PromoteBeyondLimit = define("PromoteBeyondLimit", "the cluster has %[1]s servers, which is the limit",
		"promote one of them, or remove one with 'blixard node remove NAME'")
	PromoteHostOnly = define("PromoteHostOnly", "%[1]s was started with --role host, so it can't become a server",
		"remove that flag, or 'roles' in its configuration; run 'blixard node restart' on %[1]s, and repeat this command")
	PromoteHostRequested = define("PromoteHostRequested", "the host becomes a server with a vote, and receives the keys of the cluster", "")
	PromoteRequested     = define("PromoteRequested", "the server shall vote", "")
	PromoteSilent        = define("PromoteSilent", "%[1]s does not respond, and its vote would only raise the quorum",
		"repeat the command when 'blixard node get %[1]s' shows it as Ready")
	ServerAbsent   = define("ServerAbsent", "the server does not respond to the leader", "")
	ServerReturned = define("ServerReturned", "the server responds again", "")
	VoteGained     = define("VoteGained", "the server votes; the number of voters is %[1]s", "")
	VoteGivenUp    = define("VoteGivenUp", "the server no longer votes; the number of voters is %[1]s", "")
	VoteOfAbsent   = define("VoteOfAbsent", "the server has been absent for %[1]s, so a standby server takes its vote", "")
	VoteOfRemoved  = define("VoteOfRemoved", "%[1]s was removed from the cluster", "'blixard node invite' adds a machine")
)
