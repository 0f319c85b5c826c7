%% Runs before RabbitMQ starts, and makes that start cheaper. After an error here, the start continues as usual.

%% A module is looked for in each folder of the code path, which begins with some seventy plugins.
%% Erlang/OTP 26 and later cache the contents of these folders, unless the path is set anew.
IsOtp = fun(Folder) -> lists:prefix(code:lib_dir(), Folder) end,
IsCore = fun(Folder) -> re:run(Folder, "/rabbit(_common)?-[^/]*/ebin$") =/= nomatch end,
{Otp, Plugins} = lists:partition(IsOtp, code:get_path()),
{Core, OtherPlugins} = lists:partition(IsCore, Plugins),
list_to_integer(erlang:system_info(otp_release)) < 26 andalso code:set_path(Core ++ Otp ++ OtherPlugins),

%% In its search for boot steps, RabbitMQ loads each module that an application lists. These libraries have
%% no boot steps. Without their lists, a module is loaded when it is first called.
Libraries = [
    amqp10_common, asn1, compiler, cuttlefish, inets, jsx, mnesia, observer_cli, os_mon, osiris, public_key, ra,
    recon, ssl, syntax_tools, syslog, tools, xmerl
],
LoadWithoutModules = fun(File) ->
    {ok, [{application, Name, Keys}]} = file:consult(File),
    application:load({application, Name, lists:keystore(modules, 1, Keys, {modules, []})})
end,
Files = [code:where_is_file(atom_to_list(Name) ++ ".app") || Name <- Libraries],
[LoadWithoutModules(File) || File <- Files, File =/= non_existing].
