package text

// The refusals about domains and the ingress.
var (
	DomainInvalid = define("DomainInvalid",
		"%[1]q is not a domain",
		"write [http://]NAME[:PORT][/PATH], such as shop.example.org:8000/api, without https://; write other letters than a to z in Punycode")
	DomainPathInvalid = define("DomainPathInvalid",
		"the path of the domain %[1]q is not valid",
		"write a prefix such as shop.example.org:8000/api, after the port and without '*'; a path has letters, digits and '-._/', "+
			"at most 60 if each of '._/' counts twice, and its name has at most 100")
	DomainRepeated  = define("DomainRepeated", "the domain %[1]s is listed twice", "remove one of them")
	DomainNeedsPort = define("DomainNeedsPort",
		"the domain %[1]s has no port, and the VM has several: %[2]s",
		"write %[1]s:PORT, with the port at which the program serves plain HTTP")
	DomainNeedsAdmin = define("DomainNeedsAdmin", "only admins may give a VM the domain %[1]q", "leave it out, or ask an admin")
	DomainIsClaimed  = define("DomainIsClaimed",
		"the domain %[1]s already belongs to %[2]s",
		"use another name, or first remove the domain there; 'blixard ingress status' lists all domains")
	DomainOfOtherProject = define("DomainOfOtherProject",
		"%[1]s can't be added, because %[2]s has %[3]s, and only the services and VMs of one project can share a name",
		"use another name, or deploy both in one project; 'blixard ingress status' lists all domains")
	DottedNameNeedsAdmin = define("DottedNameNeedsAdmin",
		"only admins may give a VM the name %[1]q, because a name with a dot can replace a host of the internet for all VMs of the network %[2]s",
		"use a name without a dot, or ask an admin")
	DomainNeedsNetwork = define("DomainNeedsNetwork",
		"the ingress can't reach %[1]s, which has no interface of its own on a network without a bridge",
		"add such a network; if a container uses the network of another one, give the domain to that one; "+
			"a flake's VM with its own interfaces gets one more with 'blixard vm update NAME --flake REF --domain DOMAIN'")
	PortOfIngress = define("PortOfIngress",
		"port %[1]s belongs to the ingress, which serves HTTP and HTTPS for all projects",
		"remove the ports 80 and 443, and any proxy that only adds HTTPS; "+
			"give the web service 'x-blixard: {domains: [www.example.org:%[2]s]}' with its name and its HTTP port, or use 'blixard run --domain NAME IMAGE'")
	PortBlocksIngress = define("PortBlocksIngress",
		"the ingress needs port %[1]s, which the VM %[2]s has published",
		"replace that port with a domain, as in 'x-blixard: {domains: [www.example.org]}', or stop that VM: 'blixard stop %[2]s'")
)
