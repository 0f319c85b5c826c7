// The broker's URL, in the form that RoleML's Python actors take.
import { readFileSync } from "node:fs";
import amqp from "amqplib";

const OPTIONS = ["heartbeat", "password_file", "cafile", "cadata", "certfile", "keyfile", "server_name", "identity"];

/** Return the `address` and the `socket` options for amqplib. Throws for an option that this file lacks. */
export function parseBrokerUrl(/** @type {string} */ text, /** @type {string} */ actor) {
  // The error of the constructor would show the password.
  if (!URL.canParse(text) || !/^amqps?:\/\/([^/]*@)?[^,/]+(\/|$)/.test(text)) {
    throw new Error("the broker URL must have the form amqp[s]://user:password@host/vhost, with one host");
  }
  const url = new URL(text);
  const options = Object.fromEntries(new URLSearchParams(url.search.replaceAll("{actor}", actor)));
  const unknown = Object.keys(options).find((name) => !OPTIONS.includes(name));
  if (unknown) throw new Error(`the broker URL has the option ${unknown}; use only ${OPTIONS.join(", ")}`);
  if (url.protocol === "amqp:" && (options.cafile || options.cadata || options.certfile)) {
    throw new Error("a broker URL with certificates needs amqps://");
  }

  const vhost = decodeURIComponent(url.pathname.slice(1)) || "/";
  const ownUser = `${vhost}.${actor}`;
  let username = decodeURIComponent(url.username).replace("{actor}", ownUser);
  username ||= options.certfile ? ownUser : "guest";
  let password = decodeURIComponent(url.password);
  if (!password && options.password_file) password = readPassword(options.password_file, username);
  const { identity = username === ownUser ? "required" : "claimed" } = options;
  if (!["required", "claimed"].includes(identity)) throw new Error("the option identity is required or claimed");
  if (identity === "required" && username !== ownUser) throw new Error(`identity=required needs the user ${ownUser}`);

  const read = (/** @type {string} */ name) => (options[name] ? readFileSync(options[name]) : undefined);
  return {
    address: {
      protocol: url.protocol.slice(0, -1),
      hostname: url.hostname.replace(/^\[|\]$/g, ""),
      port: Number(url.port) || undefined,
      vhost: encodeURIComponent(vhost),
      username,
      password: password || "guest",
      heartbeat: Number(options.heartbeat ?? 8),
    },
    socket: {
      ca: options.cadata ?? read("cafile"),
      cert: read("certfile"),
      key: read("keyfile") ?? read("certfile"),
      servername: options.server_name,
      credentials: options.certfile && !password ? amqp.credentials.external() : undefined,
    },
    isProvisioned: username === ownUser,
    /** If senders are verified, the name of each one's broker user begins with this. */
    userPrefix: identity === "required" ? `${vhost}.` : null,
  };
}

/** Return a password from a file that has only this password, or a line `user:password` for each user. */
function readPassword(/** @type {string} */ file, /** @type {string} */ user) {
  const lines = readFileSync(file, "utf8").trim().split(/\r?\n/);
  const own = lines.find((line) => line.startsWith(`${user}:`));
  if (own) return own.slice(user.length + 1);
  if (lines.length > 1) throw new Error(`${file} has no line ${user}:PASSWORD`);
  return lines[0];
}
