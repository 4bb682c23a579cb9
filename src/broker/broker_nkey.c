/*
 * broker_nkey.c
 *	  A user's NKey and JWT, from a seed file or a credentials file. libnats could
 *	  read these files, but only with Unix line ends, and doesn't derive the public
 *	  key. The seed is wiped from memory and never part of a text.
 *
 * An NKey is base32 without padding: one or two bytes that say what it is, 32
 * bytes of an ed25519 key, a CRC of both.
 */
#include <stdlib.h>
#include <string.h>

#include <openssl/crypto.h>
#include <openssl/evp.h>

#include "broker/broker_internal.h"

#define RAW_KEY_LEN 32
#define SIGNATURE_LEN 64
#define SEED_LEN 58				/* characters, of 2 + 32 + 2 bytes */
#define SEED_RAW_LEN 36
#define PUBLIC_RAW_LEN 35		/* 1 + 32 + 2 bytes */

/* The first bytes: 5 bits each, so that they show as "S" and "U". */
#define PREFIX_SEED (18 << 3)
#define PREFIX_USER (20 << 3)

static const char base32[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";

static bool
decode_base32(const char *text, size_t len, unsigned char *raw)
{
	uint32_t	bits = 0;
	int			count = 0;

	for (size_t i = 0; i < len; i++)
	{
		const char *digit = memchr(base32, text[i], 32);

		if (digit == NULL)
			return false;
		bits = bits << 5 | (uint32_t) (digit - base32);
		count += 5;
		if (count >= 8)
		{
			count -= 8;
			*raw++ = (unsigned char) (bits >> count);
		}
	}
	return true;
}

static void
encode_base32(const unsigned char *raw, size_t len, char *text)
{
	uint32_t	bits = 0;
	int			count = 0;

	for (size_t i = 0; i < len; i++)
	{
		bits = bits << 8 | raw[i];
		for (count += 8; count >= 5; count -= 5)
			*text++ = base32[bits >> (count - 5) & 31];
	}
	*text = '\0';
}

/* CRC-16 with polynomial 0x1021, as XMODEM has it. */
static uint16_t
checksum(const unsigned char *raw, size_t len)
{
	uint16_t	sum = 0;

	for (size_t i = 0; i < len; i++)
	{
		sum ^= (uint16_t) (raw[i] << 8);
		for (int bit = 0; bit < 8; bit++)
			sum = (uint16_t) (sum & 0x8000 ? sum << 1 ^ 0x1021 : sum << 1);
	}
	return sum;
}

/* Takes the 32 bytes out of the seed's text. */
static bool
decode_seed(const char *text, size_t len, unsigned char *key)
{
	unsigned char raw[SEED_RAW_LEN + 1];
	bool		valid = false;

	if (len == SEED_LEN && decode_base32(text, len, raw))
		valid = (raw[0] & 0xf8) == PREFIX_SEED &&
			((raw[0] & 7) << 5 | raw[1] >> 3) == PREFIX_USER &&
			checksum(raw, SEED_RAW_LEN - 2) == (raw[SEED_RAW_LEN - 2] | raw[SEED_RAW_LEN - 1] << 8);
	if (valid)
		memcpy(key, raw + 2, RAW_KEY_LEN);
	OPENSSL_cleanse(raw, sizeof(raw));
	return valid;
}

/* Returns the key of the first line with a user's seed, for EVP_PKEY_free(); or NULL, and error says why. */
static EVP_PKEY *
read_key(const BrokerConfig *config, char *error)
{
	bool alone = config->nkey_seed_file[0] != '\0';
	const char *setting = alone ? "outbox.nkey_seed_file" : "outbox.credentials_file";
	char *text = broker_file_read(alone ? config->nkey_seed_file : config->credentials_file, setting, true, error);
	unsigned char seed[RAW_KEY_LEN];
	EVP_PKEY *key = NULL;
	const char *line = text;
	size_t len = 0;
	bool damaged = false;

	if (text == NULL)
		return NULL;
	while ((line = broker_file_find(line + len, "SU", &len)) != NULL && !decode_seed(line, len, seed))
		damaged = true;
	if (line == NULL)
		broker_text(error, "%s contains no seed of a user's NKey: %s", setting,
					damaged ? "the line that begins with \"SU\" is damaged" : "no line begins with \"SU\"");
	else if ((key = EVP_PKEY_new_raw_private_key(EVP_PKEY_ED25519, NULL, seed, RAW_KEY_LEN)) == NULL)
		broker_text(error, "could not derive the key of %s", setting);
	OPENSSL_cleanse(seed, sizeof(seed));
	broker_file_free(text);
	return key;
}

/* Writes the public key of the seed in either file. False, and error says why, if there is none. */
bool
broker_nkey_public(const BrokerConfig *config, char public[BROKER_NKEY_SIZE], char *error)
{
	EVP_PKEY *key = read_key(config, error);
	unsigned char raw[PUBLIC_RAW_LEN] = {PREFIX_USER};
	size_t len = RAW_KEY_LEN;
	uint16_t sum;

	if (key == NULL)
		return false;
	/* This only copies from the key. */
	(void) EVP_PKEY_get_raw_public_key(key, raw + 1, &len);
	EVP_PKEY_free(key);
	sum = checksum(raw, PUBLIC_RAW_LEN - 2);
	raw[PUBLIC_RAW_LEN - 2] = (unsigned char) sum;
	raw[PUBLIC_RAW_LEN - 1] = (unsigned char) (sum >> 8);
	encode_base32(raw, PUBLIC_RAW_LEN, public);
	return true;
}

/* The library's natsSignatureHandler. A server that knows no keys sends no nonce. */
natsStatus
broker_nkey_sign(char **error_text, unsigned char **signature, int *signature_len, const char *nonce, void *config)
{
	char error[BROKER_TEXT_SIZE] = "could not sign the server's nonce";
	const char *input = nonce != NULL ? nonce : "";
	EVP_PKEY *key = read_key(config, error);
	EVP_MD_CTX *context = EVP_MD_CTX_new();
	size_t len = SIGNATURE_LEN;
	unsigned char *made = malloc(len);
	bool done = key != NULL && context != NULL && made != NULL && EVP_DigestSignInit(context, NULL, NULL, NULL, key) == 1 &&
		EVP_DigestSign(context, made, &len, (const unsigned char *) input, strlen(input)) == 1;

	EVP_MD_CTX_free(context);
	EVP_PKEY_free(key);
	if (!done)
	{
		free(made);
		*error_text = strdup(error);
		return NATS_ERR;
	}
	*signature = made;
	*signature_len = (int) len;
	return NATS_OK;
}

/* A JWT is three parts of base64url, of which the last is a signature. */
static bool
is_jwt(const char *word, size_t len)
{
	static const char letters[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_.";
	const char *first = memchr(word, '.', len);
	const char *last = memrchr(word, '.', len);

	return strspn(word, letters) == len && first != last && word + len - (last + 1) == (SIGNATURE_LEN * 8 + 5) / 6;
}

/* Returns the JWT of outbox.credentials_file, for free(); or NULL, and error says why. */
char *
broker_nkey_read_jwt(const BrokerConfig *config, char *error)
{
	char *text = broker_file_read(config->credentials_file, "outbox.credentials_file", true, error);
	const char *word;
	char *jwt = NULL;
	size_t len;

	if (text == NULL)
		return NULL;
	word = broker_file_find(text, "eyJ", &len);
	if (word == NULL)
		broker_text(error, "outbox.credentials_file contains no JWT: no line begins with \"eyJ\"");
	else if (!is_jwt(word, len))
		broker_text(error, "outbox.credentials_file has a damaged JWT: it must be whole, and on one line");
	else if ((jwt = strndup(word, len)) == NULL)
		broker_text(error, "out of memory");
	broker_file_free(text);
	return jwt;
}

/* The library's natsUserJWTHandler. */
natsStatus
broker_nkey_give_jwt(char **jwt, char **error_text, void *config)
{
	char error[BROKER_TEXT_SIZE];

	*jwt = broker_nkey_read_jwt(config, error);
	if (*jwt != NULL)
		return NATS_OK;
	*error_text = strdup(error);
	return NATS_ERR;
}
