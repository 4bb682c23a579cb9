package outbox

// Version is the release of outbox that this library belongs to.
const Version = "2.1.0"
