package outbox

// Version is the release of outbox that this library belongs to. A worker needs a database of that release.
const Version = "2.1.0"
