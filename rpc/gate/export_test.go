package gate

const RecheckEvery = recheckEvery

var (
	MethodRights  = methodRights
	Purposes      = purposes
	RequestTicket = (*Gate).requestTicket
)
